"""Routes for a container's logs, and for waiting until it exits."""

from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from typing import Final

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.frames import STDERR, STDOUT, log_parts
from pyswarm.common.printable import escape_message
from pyswarm.common.specs.log_settings import log_settings
from pyswarm.common.values.units import whole_number
from pyswarm.engine.http.errors import HttpError
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import (
    JSON,
    Buffered,
    Chunks,
    OnDisconnect,
    Response,
    Streamed,
    json_line,
    log_response,
)
from pyswarm.engine.http.router import Routes
from pyswarm.engine.lookup import find_container, is_standalone, is_up
from pyswarm.engine.node import Node
from pyswarm.proto.errors import InvalidArgument, NotFound, Unavailable
from pyswarm.proto.model.spec import LogDriver
from pyswarm.proto.v1 import local_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

CONDITIONS: Final = ("not-running", "next-exit", "removed")

_ENGINE_FAILED: Final = 125


@routes.on("GET", "/containers/{name}/logs")
async def logs(request: Request) -> Response:
    if not (streams := chosen_streams(request)):
        raise InvalidArgument("Bad parameters: you must choose at least one stream")
    container = await find_container(request.node, request.name)
    require_readable_log(container)
    tty, timestamps, details = container.config.tty, request.flag("timestamps"), request.flag("details")
    # As in Docker, a value that is not a number means all lines.
    tail = whole_number(request.text("tail"), maximum=1 << 62)
    rpc_request = pb.ReadLogsRequest(
        id=container.id, follow=request.flag("follow") and is_up(container),
        tail=-1 if tail is None else tail, since=request.timestamp("since"), until=request.timestamp("until"),
        in_pieces=True, joined=not timestamps,
    )  # fmt: skip
    # The `docker` CLI makes one system call per frame, so it gets large frames rather than one per line.
    by_lines = not is_from_docker_cli(request)

    async def chunks() -> Chunks:
        yield b""
        async for record in request.node.runtime.ReadLogs(rpc_request):
            parts = log_parts(
                record, streams, framed=not tty, timestamps=timestamps, details=details, by_lines=by_lines
            )
            yield parts if by_lines else b"".join(parts)

    return log_response(chunks(), request.version, tty=tty, follow=rpc_request.follow)


def chosen_streams(request: Request) -> tuple[int, ...]:
    return tuple(stream for stream, name in ((STDOUT, "stdout"), (STDERR, "stderr")) if request.flag(name))


def is_from_docker_cli(request: Request) -> bool:
    """Other clients may take each HTTP chunk for a line."""
    return request.headers.get("user-agent", "").startswith("Docker-Client/")


def require_readable_log(container: pb.Container) -> None:
    driver = container.config.log_driver
    if not log_settings(LogDriver(driver.name, dict(driver.options))).is_readable:
        raise HttpError(501, "configured logging driver does not support reading")


@routes.on("POST", "/containers/{name}/wait")
async def wait(request: Request) -> Response:
    condition = request.text("condition") if request.version >= (1, 30) else ""
    if condition and condition not in CONDITIONS and request.version >= (1, 42):
        raise InvalidArgument(f'invalid condition: "{condition}"', remedy=f"Use one of: {', '.join(CONDITIONS)}.")
    since = SYSTEM_CLOCK.now()
    try:
        container = await find_container(request.node, request.name)
    except NotFound:
        if (exit_code := await _exit_code_of_removed(request.node, request.name)) is None:
            raise
        return Buffered(200, _result(exit_code, ""), JSON)
    results = _wait_results(request.node, container, condition if condition in CONDITIONS else CONDITIONS[0], since)

    async def chunks() -> AsyncGenerator[bytes, None]:
        async with aclosing(results):
            async for result in results:
                # The client starts the container as soon as it has the headers.
                yield _result(result.exit_code, result.error) if result.has_ended else b""

    return Streamed(
        chunks(), JSON, on_disconnect=OnDisconnect.CANCEL, format_error=lambda message: _result(_ENGINE_FAILED, message)
    )


async def _exit_code_of_removed(node: Node, name: str) -> int | None:
    """The worker remembers the exit code of an automatically removed container for a while."""
    with suppress(NotFound, Unavailable):
        async for result in node.local.WaitOwnContainer(local_pb2.WaitOwnContainerRequest(container=name)):
            if result.has_ended:
                return result.exit_code
    return None


def _result(exit_code: int, error: str) -> bytes:
    return json_line({"Error": {"Message": escape_message(error)} if error else None, "StatusCode": exit_code})


async def _wait_results(
    node: Node, container: pb.Container, condition: str, since: float
) -> AsyncGenerator[local_pb2.WaitResult, None]:
    """Yield an empty message once the wait is registered, then the exit status."""
    if is_standalone(container):
        # The worker responds once the name and ports are released. While it is down, the runtime's events suffice.
        with suppress(Unavailable):
            rpc_request = local_pb2.WaitOwnContainerRequest(container=container.id, condition=condition)
            async for result in node.local.WaitOwnContainer(rpc_request):
                yield result
            return
    yield local_pb2.WaitResult()
    exit_code = container.exit_code
    if condition != "not-running" or is_up(container):
        async for event in node.runtime.WatchEvents(pb.WatchEventsRequest(since=since)):
            if event.id != container.id:
                continue
            if event.action == "die":
                exit_code = int(event.attributes["exitCode"])
            if event.action == "destroy" or (event.action == "die" and condition != "removed"):
                break
        else:
            raise Unavailable("the runtime stopped while waiting for the container", remedy="Run the command again.")
    yield local_pb2.WaitResult(has_ended=True, exit_code=exit_code)
