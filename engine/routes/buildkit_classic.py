"""BuildKit as docker 20.10 uses it: `POST /build?version=2` with a session, and progress in the response body."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from typing import Any, Final

import msgspec

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.engine.buildkit.control import host_gateway
from pyswarm.engine.buildkit.job import Job
from pyswarm.engine.buildkit.solve_request import UPLOAD
from pyswarm.engine.buildkit.solver import SolveFailed, Solver
from pyswarm.engine.buildkit.status import timestamp
from pyswarm.engine.concurrency import run_alongside
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, empty, progress
from pyswarm.engine.routes.build_query import Ulimit, typed_query
from pyswarm.proto.errors import InvalidArgument, SwarmError
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

_UPLOAD: Final = "upload-request"
_STDERR: Final = 2
_FRONTEND_ATTRS: Final = {
    "dockerfile": "filename",
    "target": "target",
    "platform": "platform",
    "shmsize": "shm-size",
    "cgroupparent": "cgroup-parent",
}


class _Output(msgspec.Struct, rename="pascal"):
    type: str
    attrs: dict[str, str] | None = None


async def build(request: Request) -> Response:
    name = request.text("buildid")
    if name.startswith(f"{_UPLOAD}:"):
        return await _register_upload(request, name.removeprefix(f"{_UPLOAD}:"))
    solve_request = _solve_request(request)
    frontend_request = buildkit.GatewaySolveRequest(Frontend="dockerfile.v0", FrontendOpt=await _options(request))
    job, failures, has_ended = Job(solve_request), list[str](), asyncio.Event()
    solver = Solver(request.node, solve_request, job.publish, lambda: _archive(request))

    async def solve() -> None:
        job.result = await solver.run(frontend_request)

    async def run_job() -> None:
        try:
            with request.node.buildkit.builds.registered(solve_request.Ref, job):
                await run_alongside(solve(), job.raise_when_ended)
        except (SolveFailed, SwarmError) as error:
            failures.append(str(error))
        finally:
            job.end()
            has_ended.set()

    async def lines() -> AsyncGenerator[dict[str, Any] | None, None]:
        yield None
        async with aclosing(job.follow()) as updates:
            async for update in updates:
                if not request.flag("q"):
                    yield {"id": "moby.buildkit.trace", "aux": _with_warnings_as_logs(update).SerializeToString()}
        await has_ended.wait()
        if failures:
            yield {"errorDetail": {"message": failures[0]}, "error": failures[0]}
        elif image_id := job.result.image_id:
            yield {"id": "moby.image.id", "aux": {"ID": image_id}}
            if request.flag("q"):
                yield {"stream": f"{image_id}\n"}

    return replace(progress(lines()), feeders=(run_job,))


def _with_warnings_as_logs(status: buildkit.StatusResponse) -> buildkit.StatusResponse:
    """Docker 20.10 predates BuildKit's warnings and would drop them, so they are also sent as a step's output."""
    if not status.warnings:
        return status
    now = timestamp(SYSTEM_CLOCK.now())
    result = buildkit.StatusResponse()
    result.CopyFrom(status)
    for warning in status.warnings:
        result.logs.add(vertex=warning.vertex, timestamp=now, stream=_STDERR, msg=b"WARNING: %s\n" % warning.short)
    return result


def _solve_request(request: Request) -> buildkit.SolveRequest:
    if not request.text("session"):
        raise InvalidArgument(
            "a BuildKit build (version=2) needs a session", remedy="Open one, or leave `version` out."
        )
    if request.flag("squash"):
        raise InvalidArgument("squash is not supported for builds", remedy="Leave it out.")
    exporters = []
    for output in typed_query(request, "outputs", list[_Output]) or [_Output("moby")]:
        exporters.append(buildkit.Exporter(Type="" if output.type == "cacheonly" else output.type, Attrs=output.attrs))
        if any(request.texts("t")):
            exporters[-1].Attrs["name"] = ",".join(request.texts("t"))
    return buildkit.SolveRequest(
        Ref=request.text("buildid") or request.text("session"),
        Session=request.text("session"),
        Exporters=exporters,
        Entitlements=["network.host"] if request.text("networkmode") == "host" else [],
    )


async def _options(request: Request) -> dict[str, str]:
    options = {option: request.text(key) for key, option in _FRONTEND_ATTRS.items() if request.text(key)}
    arguments = typed_query(request, "buildargs", dict[str, str | None])
    options |= {f"build-arg:{name}": value for name, value in arguments.items() if value is not None}
    options |= {f"label:{name}": value for name, value in typed_query(request, "labels", dict[str, str]).items()}
    options["ulimit"] = ",".join(f"{u.name}={u.soft}:{u.hard}" for u in typed_query(request, "ulimits", list[Ulimit]))
    hosts = ",".join(request.texts("extrahosts"))
    if ":host-gateway" in hosts:
        hosts = hosts.replace(":host-gateway", f":{await host_gateway(request.node)}")
    options["add-hosts"] = hosts
    if cache_images := typed_query(request, "cachefrom", list[str]):
        options["cache-from"] = ",".join(cache_images)
    if request.flag("nocache"):
        options["no-cache"] = ""
    if request.flag("pull"):
        options["image-resolve-mode"] = "pull"
    if request.text("networkmode", "default") != "default":
        options["force-network-mode"] = request.text("networkmode")
    if (remote := request.text("remote")) != "client-session":
        options["context"] = f"{UPLOAD}/" if remote in ("", _UPLOAD) else remote
    return options


async def _register_upload(request: Request, name: str) -> Response:
    """The context arrives in a separate request, since clients read no response until they have sent the whole body."""
    state = request.node.buildkit
    with state.uploads.registered(name, request.chunks):
        await (await state.builds.find(name)).ended.wait()
    return empty(200)


async def _archive(request: Request) -> AsyncGenerator[bytes, None]:
    is_separate = request.text("remote") == _UPLOAD
    chunks = await request.node.buildkit.uploads.find(request.text("buildid")) if is_separate else request.chunks
    async for chunk in chunks():
        yield chunk
