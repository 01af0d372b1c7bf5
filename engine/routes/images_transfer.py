"""Transfer images: pull, push, load and save, and query a registry.

A client's credentials are passed to the runtime for a single call, and are never stored.
"""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from pyswarm.common.clients.stored_logins import StoredLogins
from pyswarm.common.values.image_reference import ImageReference
from pyswarm.engine.docker_json.image_json import distribution_json
from pyswarm.engine.docker_json.image_progress import (
    PullLines,
    loaded_lines,
    platform_from_query,
    platform_mismatch,
    pull_error,
    pulled_line,
    push_lines,
    reference_from_query,
)
from pyswarm.engine.docker_json.registry_auth import login_of
from pyswarm.engine.heap import streaming_heap_thresholds
from pyswarm.engine.http.errors import ClientDisconnected, HttpError
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import TAR, OnDisconnect, Response, Streamed, json_response, progress
from pyswarm.engine.http.router import Routes
from pyswarm.engine.node import FOREVER_SECONDS, Node
from pyswarm.engine.routes.commit import import_image
from pyswarm.engine.routes.image_lookup import find_image, requested_platforms, require_platforms
from pyswarm.engine.routes.registry_errors import docker_registry_errors
from pyswarm.proto.errors import InvalidArgument, NotFound, PermissionDenied, Reason, SwarmError, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1.control_pb2 import GetRemoteImageRequest

routes = Routes()

_Lines = AsyncGenerator[dict[str, Any] | None, None]
_REGISTRY_SECONDS = 120.0
"""Allows for the runtime's retries against a registry that does not respond."""


@routes.on("POST", "/images/create", precondition=400)
async def create(request: Request) -> Response:
    if request.text("fromSrc") and not request.text("fromImage"):
        return import_image(request)
    if not request.text("fromImage"):
        raise InvalidArgument("no image specified", remedy="Set fromImage to pull one, or fromSrc to import one.")
    ref, all_tags = reference_from_query(request.text("fromImage"), request.text("tag"))
    rpc_request = pb.PullImageRequest(login=_login(request), platform=platform_from_query(request.text("platform")))
    return progress(
        _pull_progress(request.node, ref, rpc_request, all_tags=all_tags), on_disconnect=OnDisconnect.FINISH
    )


async def _pull_progress(
    node: Node, requested: ImageReference, rpc_request: pb.PullImageRequest, *, all_tags: bool
) -> _Lines:
    references, is_newer = [requested], False
    try:
        with docker_registry_errors(requested.registry):
            if all_tags:
                listing = pb.ResolveImageRequest(reference=str(requested), login=rpc_request.login)
                tags = (await node.runtime.ListRemoteTags(listing, timeout=_REGISTRY_SECONDS)).tags
                references = [replace(requested, tag=tag) for tag in tags]
            for reference in references:
                existing = pb.Image()
                with suppress(NotFound):
                    existing = await find_image(node, str(reference))
                rpc_request.reference, lines = str(reference), PullLines(reference)
                async for step in node.runtime.PullImage(rpc_request):
                    for line in lines.of(step):
                        yield line
                    if step.HasField("image"):
                        if message := platform_mismatch(reference.familiar, step.image, rpc_request.platform):
                            raise NotFound(message, remedy="", reason=Reason.WRONG_PLATFORM)
                        is_newer = is_newer or step.image.id != existing.id
    except (NotFound, PermissionDenied) as error:
        raise pull_error(requested, error) from error
    except Unavailable as error:
        raise HttpError(500, error.message, remedy=error.remedy) from error
    yield pulled_line((replace(requested, tag="") if all_tags else requested).familiar, is_newer=is_newer)


@routes.on("POST", "/images/{name}/push")
async def push(request: Request) -> Response:
    reference, all_tags = reference_from_query(request.name, request.text("tag"))
    if (platforms := requested_platforms(request, since=(1, 46))) and all_tags:
        raise InvalidArgument("pushing all tags for a platform is not supported", remedy="Name one tag.")
    await require_platforms(request.node, str(reference), platforms)
    rpc_request = pb.PushImageRequest(reference=str(reference), all_tags=all_tags, login=_login(request))

    async def lines() -> _Lines:
        yield {"status": f"The push refers to repository [{reference.name}]"}
        try:
            with docker_registry_errors(reference.registry):
                async for step in request.node.runtime.PushImage(rpc_request):
                    for line in push_lines(step):
                        yield line
        except NotFound as error:
            if error.reason != Reason.IMAGE_NOT_FOUND:
                raise
            local = replace(reference, tag="")
            raise NotFound(f"An image does not exist locally with the tag: {local.familiar}", remedy="") from error
        except PermissionDenied as error:
            raise PermissionDenied(f"denied: {error.message}", remedy="Log in with `docker login`.") from error

    return progress(lines(), on_disconnect=OnDisconnect.FINISH)


@routes.on("GET", "/distribution/{name}/json")
async def distribution(request: Request) -> Response:
    reference, _ = reference_from_query(request.name, "")
    with docker_registry_errors(reference.registry):
        image = await _describe_remote_image(request.node, str(reference), _login(request))
    return json_response(distribution_json(image))


async def _describe_remote_image(node: Node, reference: str, login: pb.RegistryLogin) -> pb.RemoteImage:
    if not node.has_local_access:
        query = GetRemoteImageRequest(reference=reference, as_node=True, login=login)
        return (await node.control.GetRemoteImage(query, timeout=_REGISTRY_SECONDS)).image
    rpc_request = pb.ResolveImageRequest(reference=reference, login=login)
    return await StoredLogins(node.channel(node.paths.manager_socket)).describe(
        reference, lambda: node.runtime.DescribeRemoteImage(rpc_request, timeout=_REGISTRY_SECONDS)
    )


def _login(request: Request) -> pb.RegistryLogin:
    return login_of(request.headers.get("x-registry-auth", ""))


@routes.on("POST", "/images/load", precondition=400)
async def load(request: Request) -> Response:
    if requested_platforms(request, since=(1, 48)):
        raise InvalidArgument(
            "choosing a platform to load is not supported", remedy="Leave it out: of several, the node's is loaded."
        )
    body_errors: list[Exception] = []

    async def chunks() -> AsyncIterator[pb.LoadImageChunk]:
        # gRPC would turn a failure in here into a cancellation. The runtime rejects a truncated archive.
        try:
            async for chunk in request.large_chunks():
                yield pb.LoadImageChunk(data=chunk)
        except (SwarmError, ClientDisconnected) as error:
            body_errors.append(error)

    try:
        with streaming_heap_thresholds():
            loaded = await request.node.runtime.LoadImage(chunks(), timeout=FOREVER_SECONDS)
    except SwarmError as error:
        if body_errors or not isinstance(error, InvalidArgument):
            raise (body_errors[0] if body_errors else error) from None
        return progress(_failed_stream(error))

    async def lines() -> _Lines:
        for line in loaded_lines(loaded):
            yield line

    return progress(lines())


async def _failed_stream(error: SwarmError) -> _Lines:
    """Report an error inside a 200 response, as dockerd does. Only then does docker-py raise ImageLoadError."""
    yield None
    raise error


@routes.on("GET", "/images/get")
async def save_several(request: Request) -> Response:
    return await _save_response(request, request.texts("names"))


@routes.on("GET", "/images/{name}/get")
async def save(request: Request) -> Response:
    return await _save_response(request, [request.name])


async def _save_response(request: Request, names: list[str]) -> Response:
    if not names:
        raise InvalidArgument("no image specified", remedy="Set the `names` parameter.")
    for name in names:
        await require_platforms(request.node, name, requested_platforms(request, since=(1, 48)))

    async def archive_chunks() -> AsyncGenerator[bytes, None]:
        call = request.node.runtime.SaveImages(pb.SaveImagesRequest(references=names))
        try:
            with streaming_heap_thresholds():
                async for chunk in call:
                    yield chunk.data
        except NotFound as error:
            missing = next((name for name in names if error.subject == f"image {name}"), "")
            raise NotFound(f"no such image: {missing}" if missing else error.message, remedy="") from error
        finally:
            call.cancel()

    return Streamed(archive_chunks(), TAR)
