"""List, inspect, tag and remove the node's images. Pull, push, load and save are in images_transfer.py."""

from contextlib import suppress

import msgspec

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api import image_list
from pyswarm.common.docker_api.prune import (
    IMAGE_FILTERS,
    image_removal_request,
    prune_event,
    select_images,
)
from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.common.node.kept_images import read_kept_images
from pyswarm.engine.docker_json.image_json import history_json, inspect_json, manifests_json, summary_json
from pyswarm.engine.docker_json.image_progress import reference_from_query
from pyswarm.engine.docker_json.image_removal import check_removal, removal_json
from pyswarm.engine.docker_json.version_changes import for_client
from pyswarm.engine.http.errors import HttpError
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, empty, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.node import FOREVER_SECONDS, Node
from pyswarm.engine.routes.image_lookup import all_images, find_image, requested_platforms, require_platforms
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()


@routes.on("GET", "/images/json")
async def list_images(request: Request) -> Response:
    filters = request.filters(*image_list.FILTERS)
    if request.text("filter") and request.version < (1, 41):
        filters = filters.with_value("reference", request.text("filter"))
    matching = image_list.filter_images(await all_images(request.node), filters, SYSTEM_CLOCK.now())
    with_shared = request.flag("shared-size") and request.version >= (1, 42)
    rows = [summary_json(image, request.version, with_shared=with_shared) for image in matching]
    with_manifests, with_counts = request.flag("manifests") and request.version >= (1, 47), request.version >= (1, 51)
    users = await _containers_by_image(request.node) if with_manifests or with_counts else {}
    for row, image in zip(rows, matching, strict=True):
        if with_counts:
            row["Containers"] = len(users.get(image.id, ()))
        if with_manifests:
            row["Manifests"] = manifests_json(image, users.get(image.id, ()))
    return json_response(rows)


async def _containers_by_image(node: Node) -> dict[str, list[str]]:
    ids: dict[str, list[str]] = {}
    for container in (await node.runtime.ListContainers(pb.ListContainersRequest())).containers:
        ids.setdefault(container.image_id, []).append(shown_id(container.id))
    return ids


@routes.on("GET", "/images/search")
async def search(_: Request) -> Response:
    raise HttpError(501, "searching for images is not supported", remedy="Search on the registry's website instead.")


@routes.on("GET", "/images/{name}/json")
async def inspect(request: Request) -> Response:
    await require_platforms(request.node, request.name, requested_platforms(request, since=(1, 49)))
    image = await find_image(request.node, request.name, with_sizes=True)
    config = await request.node.runtime.GetImageConfig(pb.GetImageConfigRequest(reference=image.id))
    result = inspect_json(image, msgspec.json.decode(config.json), request.version)
    if request.flag("manifests") and request.version >= (1, 48):
        result["Manifests"] = manifests_json(image, (await _containers_by_image(request.node)).get(image.id, ()))
    return json_response(for_client("image", result, request.versions))


@routes.on("GET", "/images/{name}/history")
async def history(request: Request) -> Response:
    await require_platforms(request.node, request.name, requested_platforms(request, since=(1, 48)))
    image = await find_image(request.node, request.name)
    rpc_request = pb.GetImageConfigRequest(reference=image.id, with_layer_sizes=True)
    config = await request.node.runtime.GetImageConfig(rpc_request, timeout=FOREVER_SECONDS)
    return json_response(history_json(image, msgspec.json.decode(config.json), config.layer_sizes))


@routes.on("POST", "/images/{name}/tag")
async def tag(request: Request) -> Response:
    target, _ = reference_from_query(request.text("repo"), request.text("tag"))
    try:
        await request.node.runtime.TagImage(pb.TagImageRequest(source=request.name, target=str(target)))
    except NotFound as error:
        raise image_list.no_such_image(request.name) from error
    return empty(201)


@routes.on("DELETE", "/images/{name}")
async def remove(request: Request) -> Response:
    node, force = request.node, request.flag("force")
    await require_platforms(node, request.name, requested_platforms(request, since=(1, 50), key="platforms"))
    image = await find_image(node, request.name)
    containers = (await node.runtime.ListContainers(pb.ListContainersRequest())).containers
    check_removal(request.name, image, [c for c in containers if c.image_id == image.id], force=force)
    rpc_request = pb.RemoveImageRequest(reference=request.name, force=force)
    if not force and len(image.references) > 1 and not image_list.is_image_name(image, request.name):
        rpc_request = image_removal_request(image)
    return json_response(removal_json(image, await node.runtime.RemoveImage(rpc_request, timeout=FOREVER_SECONDS)))


@routes.on("POST", "/images/prune")
async def prune(request: Request) -> Response:
    node, filters = request.node, request.filters(*IMAGE_FILTERS)
    images = await all_images(node)
    used = {c.image_id for c in (await node.runtime.ListContainers(pb.ListContainersRequest())).containers}
    kept = read_kept_images(node.paths.kept_images_file)
    removals, reclaimed = [], 0
    for image in select_images(images, filters, used_ids=used, kept=kept, now=SYSTEM_CLOCK.now()):
        with suppress(NotFound, FailedPrecondition):  # removed or retagged meanwhile, or now in use
            removed = await node.runtime.RemoveImage(image_removal_request(image), timeout=FOREVER_SECONDS)
            removals += removal_json(image, removed)
            reclaimed += removed.freed_bytes
    await node.runtime.TellEvent(prune_event("image", reclaimed))
    return json_response({"ImagesDeleted": removals or None, "SpaceReclaimed": reclaimed})
