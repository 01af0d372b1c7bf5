"""Attach to a container, even before it starts, and resize its TTY."""

from collections.abc import Callable

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.frames import STDERR, STDOUT, log_parts
from pyswarm.common.values.detach_keys import DEFAULT_KEYS, parse_keys
from pyswarm.engine.http import websocket
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import RAW_STREAM, Hijacked, HijackHandler, Response, empty, stream_type
from pyswarm.engine.http.router import Routes
from pyswarm.engine.http.wire import Wire
from pyswarm.engine.lookup import emit_event, find_container, require_running
from pyswarm.engine.routes.logs import chosen_streams, require_readable_log
from pyswarm.engine.streams.call import ProcessCall
from pyswarm.engine.streams.client_stream import ClientStream, WebSocketStream
from pyswarm.engine.streams.relay import InputOptions, Relay
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

_SIZE_MAX = 65535


@routes.on("POST", "/containers/{name}/attach")
async def attach(request: Request) -> Response:
    container = await find_container(request.node, request.name)
    tty, streams = container.config.tty, chosen_streams(request)
    handler = await _prepare_attach(
        request, container, request.flag("stdin"), lambda wire: ClientStream(wire, streams, framed=not tty)
    )
    return hijacked(request, handler, tty=tty)


@routes.on("GET", "/containers/{name}/attach/ws")
async def attach_websocket(request: Request) -> Response:
    container = await find_container(request.node, request.name)
    key = request.headers.get("sec-websocket-key", "")
    if not key or request.headers.get("upgrade", "").lower() != "websocket":
        raise InvalidArgument("not a websocket request", remedy="Send Upgrade: websocket and a Sec-WebSocket-Key.")
    selects_streams = request.version >= (1, 42)
    streams = chosen_streams(request) if selects_streams else (STDOUT, STDERR)
    stdin = request.flag("stdin") or not selects_streams
    handler = await _prepare_attach(request, container, stdin, lambda wire: WebSocketStream(wire, streams))
    return Hijacked(handler, "websocket", headers={"Sec-WebSocket-Accept": websocket.accept_key(key)})


@routes.on("POST", "/containers/{name}/resize")
async def resize(request: Request) -> Response:
    size = requested_size(request)
    container = await find_container(request.node, request.name)
    require_running(container)
    await request.node.runtime.ResizeContainer(pb.ResizeContainerRequest(id=container.id, size=size))
    return empty(200)


def requested_size(request: Request) -> pb.TerminalSize:
    return terminal_size(request.integer("h"), request.integer("w"))


def terminal_size(rows: int | None, columns: int | None) -> pb.TerminalSize:
    if rows is None or columns is None or not (0 <= rows <= _SIZE_MAX and 0 <= columns <= _SIZE_MAX):
        raise InvalidArgument(f"invalid terminal size: expected a height and width from 0 to {_SIZE_MAX}")
    return pb.TerminalSize(rows=rows, columns=columns)


def hijacked(request: Request, handler: HijackHandler, *, tty: bool) -> Hijacked:
    """As in Docker, any `Upgrade` header is accepted, and only an upgraded stream declares that it is multiplexed."""
    if "upgrade" in request.headers:
        return Hijacked(handler, "tcp", stream_type(request.version, tty=tty))
    return Hijacked(handler, content_type=RAW_STREAM)


async def _prepare_attach(
    request: Request, container: pb.Container, stdin: bool, make_stream: Callable[[Wire], ClientStream]
) -> HijackHandler:
    """Attach in the runtime before responding: the client starts the container as soon as it gets the headers."""
    node, config = request.node, container.config
    keys = parse_keys(request.text("detachKeys", DEFAULT_KEYS))
    if container.state == pb.CONTAINER_PAUSED:
        raise FailedPrecondition(f"container {request.name} is paused, unpause the container before attach")
    if request.flag("logs"):
        require_readable_log(container)
    await request.body()
    input_options = InputOptions(
        forwards_stdin=stdin and config.open_stdin,
        keys=keys if config.tty else b"",
        stdin_stays_open=config.tty or not config.stdin_once,
    )
    call, since = None, 0.0
    if request.flag("stream"):
        if not config.restartable:
            require_running(container)
        attach_config = pb.AttachConfig(container=container.id, stdin=input_options.forwards_stdin)
        call = ProcessCall(node.runtime.AttachContainer, pb.ExecInput(attach=attach_config))
        since = (await call.first()).attached or SYSTEM_CLOCK.now()

    async def handler(wire: Wire) -> None:
        client = make_stream(wire)
        try:
            if request.flag("logs"):
                logs_request = pb.ReadLogsRequest(id=container.id, tail=-1, until=since, in_pieces=True, joined=True)
                async for record in node.runtime.ReadLogs(logs_request):
                    await client.write(b"".join(log_parts(record, client.streams, framed=client.framed)))
            if call is not None:
                relay = Relay(call, client, input_options)
                await relay.run_until_exit_or_detach()
                if relay.detach_keys_typed and config.restartable:
                    await emit_event(node, container, "detach")
        finally:
            if call is not None:
                call.close()
        await client.finish()

    return handler
