"""Routes of the classic builder: `POST /build` with a tar or a URL, and `/build/prune`."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import ExitStack, aclosing
from typing import Any

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.build import ClassicLines, short
from pyswarm.common.docker_api.error_messages import unused_arguments_message
from pyswarm.common.docker_api.prune import (
    BUILD_CACHE_FILTERS,
    build_cache_request,
)
from pyswarm.common.dockerfile.flags import extra_host
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.engine.docker_json.registry_auth import logins_of
from pyswarm.engine.heap import streaming_heap_thresholds
from pyswarm.engine.http.errors import HttpError
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import OnDisconnect, Response, empty, json_response, progress
from pyswarm.engine.http.router import Routes
from pyswarm.engine.node import FOREVER_SECONDS
from pyswarm.engine.routes import buildkit_classic
from pyswarm.engine.routes.build_query import Ulimit, ignored_parameters, step_limits, typed_query
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import local_pb2, types_pb2

routes = Routes()

_NETWORK_SECONDS = 60.0
_QUERIES_MAX = 256
_UNSUPPORTED = ("squash", "cgroupparent", "outputs")


@routes.on("POST", "/build", precondition=400)
async def build(request: Request) -> Response:
    if request.text("version") == "2":
        return await buildkit_classic.build(request)
    # A client may half-close after sending its tar, and a step may produce no output for a long time.
    return progress(_lines(request, _build_request(request)), on_disconnect=OnDisconnect.CANCEL)


def _build_request(request: Request) -> pb.BuildRequest:
    for key in _UNSUPPORTED:
        if request.flag(key) and request.text(key) not in ("null", "[]"):
            raise InvalidArgument(f"{key} is not supported for builds", remedy="Leave it out.")
    remote, network = request.text("remote"), request.text("networkmode")
    limits, tuning = step_limits(request)
    arguments = typed_query(request, "buildargs", dict[str, str | None])
    return pb.BuildRequest(
        context=pb.BuildContext(address=remote) if remote else pb.BuildContext(archive=True),
        dockerfile=request.text("dockerfile"),
        tags=filter(None, request.texts("t")),
        target=request.text("target"),
        arguments={name: value for name, value in arguments.items() if value is not None},
        labels=typed_query(request, "labels", dict[str, str]),
        platform=request.text("platform"),
        no_cache=request.flag("nocache"),
        pull=request.flag("pull"),
        network=network if network in ("none", "host") else "",
        extra_hosts=[extra_host(text) for text in request.texts("extrahosts") if text],
        shm_bytes=max(0, request.integer("shmsize") or 0),
        ulimits=[
            types_pb2.Ulimit(name=u.name, soft=u.soft, hard=u.hard)
            for u in typed_query(request, "ulimits", list[Ulimit])
        ],
        limits=limits,
        tuning=tuning,
        one_at_a_time=True,
        is_classic=True,
    )


async def _lines(request: Request, rpc_request: pb.BuildRequest) -> AsyncGenerator[dict[str, Any] | None, None]:
    """Nothing is yielded before the first step or pull, so that an invalid Dockerfile gets an error status."""
    lines, is_quiet, has_begun = ClassicLines(), request.flag("q"), False
    warnings = ignored_parameters(request)
    try:
        async with aclosing(_outputs(request, rpc_request)) as outputs:
            async for output in outputs:
                if output.HasField("result"):
                    for final_line in _final_lines(output.result, warnings, is_quiet=is_quiet):
                        yield final_line
                    continue
                warning = {"stream": f"[WARNING]: {output.warning}\n"}
                for line in [warning] if output.warning else lines.lines_for(output.news):
                    has_begun = True
                    yield None if is_quiet else line
    except SwarmError as error:
        if not has_begun:
            # Clients interpret a 404 here as a server without this route.
            raise HttpError(400, str(error)) if isinstance(error, NotFound) else error from None
        for line in () if is_quiet else _warning_lines(warnings):
            yield line
        yield lines.error_line(error)


def _final_lines(result: pb.BuildResult, warnings: list[str], *, is_quiet: bool) -> list[dict[str, Any]]:
    if is_quiet:
        return [{"stream": f"{result.image_id}\n"}]
    tagged = [{"stream": f"Successfully tagged {parse_reference(name).familiar}\n"} for name in result.names]
    unused = [unused_arguments_message(result.unused_arguments)] if result.unused_arguments else []
    built = {"stream": f"Successfully built {short(result.image_id)}\n"}
    return [*_warning_lines([*warnings, *unused]), {"aux": {"ID": result.image_id}}, built, *tagged]


def _warning_lines(warnings: list[str]) -> list[dict[str, Any]]:
    return [{"stream": f"[Warning] {text}\n"} for text in warnings]


async def _outputs(request: Request, rpc_request: pb.BuildRequest) -> AsyncGenerator[pb.BuildOutput, None]:
    queries: asyncio.Queue[pb.SessionQuery | None] = asyncio.Queue(_QUERIES_MAX)

    async def inputs() -> AsyncIterator[pb.BuildInput]:
        yield pb.BuildInput(request=rpc_request)
        while (query := await queries.get()) is not None:
            try:
                async for reply in _replies(request, query, calls):
                    reply.number = query.number
                    yield pb.BuildInput(answer=reply)
            except (SwarmError, TimeoutError) as error:
                reason = str(error) or "the worker did not provide a network for the build"
                yield pb.BuildInput(answer=pb.SessionReply(number=query.number, error=reason))

    def end_input() -> None:
        """End the input stream; otherwise gRPC would wait for the next input forever."""
        while not queries.empty():
            queries.get_nowait()
        queries.put_nowait(None)

    with streaming_heap_thresholds(), ExitStack() as calls:
        calls.callback(end_input)
        call = request.node.builder.BuildImage(inputs())
        calls.callback(call.cancel)
        async for output in call:
            if output.HasField("question"):
                await queries.put(output.question)
            else:
                yield output


async def _replies(request: Request, query: pb.SessionQuery, calls: ExitStack) -> AsyncIterator[pb.SessionReply]:
    match query.WhichOneof("kind"):
        case "archive":
            async for chunk in request.large_chunks():
                yield pb.SessionReply(data=chunk)
            yield pb.SessionReply(is_last=True)
        case "login":
            login = logins_of(request.headers.get("x-registry-config", "")).get(query.login)
            yield pb.SessionReply(login=login, missing=login is None)
        case "network":
            network = request.text("networkmode")
            rpc_request = local_pb2.LendNetworkRequest(network="" if network == "default" else network)
            call = request.node.local_networks.LendNetwork(rpc_request)
            calls.callback(call.cancel)
            async with asyncio.timeout(_NETWORK_SECONDS):
                build_network = await anext(aiter(call))
            yield pb.SessionReply(network=build_network)
        case _:
            yield pb.SessionReply(missing=True)


@routes.on("POST", "/build/cancel")
async def cancel(request: Request) -> Response:
    """Only version 2 builds have an id. Cancelling a finished build is not an error."""
    if not request.text("id"):
        raise InvalidArgument("build ID not provided", remedy="Pass it as ?id.")
    if (job := request.node.buildkit.builds.entries.get(request.text("id"))) is not None:
        job.end()
    return empty(200)


@routes.on("POST", "/build/prune")
async def prune(request: Request) -> Response:
    if request.version >= (1, 48) and request.integer("min-free-space"):
        raise InvalidArgument("min-free-space is not supported", remedy="Use reserved-space.")
    limit = request.integer("max-used-space") if request.version >= (1, 48) else 0
    rpc_request = build_cache_request(
        request.filters(*BUILD_CACHE_FILTERS),
        everything=request.flag("all"),
        keep_bytes=max(0, limit or 0, request.integer("keep-storage") or request.integer("reserved-space") or 0),
        now=SYSTEM_CLOCK.now(),
    )
    removed = (await request.node.builder.PruneBuildCache(rpc_request, timeout=FOREVER_SECONDS)).records
    freed = sum(record.size_bytes for record in removed if not record.is_shared)
    return json_response({"CachesDeleted": [record.id for record in removed] or None, "SpaceReclaimed": freed})
