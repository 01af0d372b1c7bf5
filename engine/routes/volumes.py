"""Create, list, inspect and remove the node's volumes, and on a manager the cluster's.

As in Docker, a volume of this node hides a cluster volume of the same name, which can still be found by its id.
"""

import secrets
from contextlib import suppress
from typing import Final

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.prune import (
    VOLUME_FILTERS,
    prune_event,
    select_volumes,
)
from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.common.docker_api.volume_json import FILTERS, filter_volumes, volume_json
from pyswarm.common.node.kept_volumes import read_kept_volumes_for_pruning
from pyswarm.common.specs.storage.cluster_volumes import CLUSTER
from pyswarm.common.specs.storage.volume_options import LOCAL
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, empty, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.node import FOREVER_SECONDS, Node
from pyswarm.engine.routes.cluster.volumes import ClusterVolumeRequests
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

_CLUSTER_VOLUMES_VERSION: Final = (1, 42)


@routes.on("GET", "/volumes")
async def list_volumes(request: Request) -> Response:
    filters = request.filters(*FILTERS)
    matching = filter_volumes(await _volumes(request.node), filters)
    cluster = await _cluster_volumes_or_none(request)
    clustered, warnings = await cluster.matching(filters) if cluster else ([], [])
    return json_response({"Volumes": [*map(volume_json, matching), *clustered], "Warnings": warnings or None})


@routes.on("GET", "/volumes/{name}")
async def inspect(request: Request) -> Response:
    try:
        return json_response(volume_json(await _find_volume(request.node, request.name)))
    except NotFound:
        cluster = await _cluster_volumes_or_none(request)
        if cluster and (volume := await cluster.inspect(request.name)):
            return json_response(volume)
        raise


@routes.on("POST", "/volumes/create", precondition=400)
async def create(request: Request) -> Response:
    body = await request.json(typed=True)
    if body.text("Driver") == CLUSTER:
        return json_response(await (await _cluster_volumes(request.node)).create(body), 201)
    if body.value("ClusterVolumeSpec") and request.version >= _CLUSTER_VOLUMES_VERSION:
        raise InvalidArgument(
            "ClusterVolumeSpec needs the driver cluster", remedy="Use --driver cluster. CSI plugins are not supported."
        )
    rpc_request = pb.CreateVolumeRequest(
        name=body.text("Name") or secrets.token_hex(32),
        anonymous=not body.text("Name"),
        labels=body.text_map("Labels"),
        driver=body.text("Driver"),
        options=body.text_map("DriverOpts"),
    )
    try:
        volume = await request.node.runtime.CreateVolume(rpc_request, timeout=FOREVER_SECONDS)
    except AlreadyExists:
        # Docker returns the existing volume, unless a different driver is requested.
        volume = await _find_volume(request.node, rpc_request.name)
        if rpc_request.driver not in ("", volume.driver or LOCAL):
            raise
    return json_response(volume_json(volume), 201)


@routes.on("PUT", "/volumes/{name}")
async def update(request: Request) -> Response:
    cluster = await _cluster_volumes(request.node)
    if (version := request.integer("version")) is None:
        raise InvalidArgument("invalid swarm object version ''", remedy="Pass ClusterVolume.Version.Index as ?version.")
    await cluster.update(request.name, (await request.json(typed=True)).inner("Spec"), version=version)
    return empty(200)


@routes.on("DELETE", "/volumes/{name}")
async def remove(request: Request) -> Response:
    node, name = request.node, request.name
    try:
        await node.runtime.RemoveVolume(pb.RemoveVolumeRequest(name=name), timeout=FOREVER_SECONDS)
    except (NotFound, InvalidArgument) as error:
        cluster = await _cluster_volumes_or_none(request)
        if not (cluster and await cluster.remove(name)) and not request.flag("force"):
            raise _no_such_volume(name) from error
    except FailedPrecondition as error:
        if container_ids := (await _find_volume(node, name)).containers:
            raise FailedPrecondition(
                f"remove {name}: volume is in use - [{', '.join(map(shown_id, container_ids))}]", remedy=""
            ) from error
        raise
    return empty()


@routes.on("POST", "/volumes/prune")
async def prune(request: Request) -> Response:
    node = request.node
    if request.version >= (1, 42):
        filters = request.filters(*VOLUME_FILTERS)
    else:
        filters = request.filters("label", "label!").with_value("all", "true")
    service_data = read_kept_volumes_for_pruning(node.paths)
    matching = select_volumes(await _volumes(node), filters, service_data=service_data, now=SYSTEM_CLOCK.now()).removed
    usage = pb.DiskUsage()
    if matching:
        usage = await node.runtime.GetDiskUsage(pb.GetDiskUsageRequest(), timeout=FOREVER_SECONDS)
    deleted = []
    for name in matching:
        with suppress(NotFound, FailedPrecondition):  # removed meanwhile, or a container now uses it
            await node.runtime.RemoveVolume(pb.RemoveVolumeRequest(name=name), timeout=FOREVER_SECONDS)
            deleted.append(name)
    reclaimed = sum(usage.volumes.get(name, 0) for name in deleted)
    await node.runtime.TellEvent(prune_event("volume", reclaimed))
    return json_response({"VolumesDeleted": deleted, "SpaceReclaimed": reclaimed})


async def _cluster_volumes_or_none(request: Request) -> ClusterVolumeRequests | None:
    """Return None for an older client, or if no manager is running here. A locked manager counts as not running."""
    node = request.node
    if request.version < _CLUSTER_VOLUMES_VERSION or not node.paths.manager_socket.exists():
        return None
    record = node.record()
    return await _cluster_volumes(node) if record is not None and record.is_manager else None


async def _cluster_volumes(node: Node) -> ClusterVolumeRequests:
    """Raises NotAManager."""
    await node.wait_for_manager()
    return ClusterVolumeRequests(node)


async def _volumes(node: Node) -> list[pb.Volume]:
    return list((await node.runtime.ListVolumes(pb.ListVolumesRequest())).volumes)


async def _find_volume(node: Node, name: str) -> pb.Volume:
    for volume in await _volumes(node):
        if volume.name == name:
            return volume
    raise _no_such_volume(name)


def _no_such_volume(name: str) -> NotFound:
    return NotFound(f"get {name}: no such volume", remedy="")
