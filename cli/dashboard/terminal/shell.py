"""Connect a WebSocket to a shell in a task. The other end is static/terminal.js.

Binary messages are the terminal's input and output. Text messages are JSON: `Open`, `Resize` and `Ack` from the page,
and `started`, `exit` and `error` to it. A browser reads a WebSocket as fast as it arrives, so output waits for `Ack`s.
"""

import asyncio
from contextlib import suppress
from typing import Annotated, Final

import msgspec
from aiohttp import WSMsgType, web

from pyswarm.cli.client.relay import RelayClient, RelayStream, execute_with_hang_up, sending
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, ResourceExhausted, SwarmError
from pyswarm.proto.v1.runtime_pb2 import ExecConfig, ExecInput, TerminalSize

SHELL: Final = (
    "sh",
    "-c",
    # The page sends UTF-8. Without a locale, Bash treats non-ASCII bytes as key bindings, and without iutf8, backspace
    # erases only one byte of a character.
    '[ -n "$LC_ALL$LC_CTYPE$LANG" ] || export LANG=C.UTF-8; stty iutf8 2> /dev/null; '
    "command -v bash > /dev/null && exec bash; exec sh",
)
OPEN_SECONDS: Final = 10.0
HANG_UP_SECONDS: Final = 2.0
UNACKNOWLEDGED_BYTES_MAX: Final = 256 * 1024
_QUEUED_INPUTS_MAX: Final = 1024

_Cells = Annotated[int, msgspec.Meta(ge=1, le=65535)]


class Open(msgspec.Struct, frozen=True, tag="open"):
    task: Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9][A-Za-z0-9_.-]*\Z", max_length=256)]
    rows: _Cells
    columns: _Cells


class Resize(msgspec.Struct, frozen=True, tag="resize"):
    rows: _Cells
    columns: _Cells


class Ack(msgspec.Struct, frozen=True, tag="ack"):
    """The page has drawn this many more bytes."""

    size: Annotated[int, msgspec.Meta(ge=0)]


_DECODER: Final[msgspec.json.Decoder[Open | Resize | Ack]] = msgspec.json.Decoder(Open | Resize | Ack)


async def receive_open(socket: web.WebSocketResponse) -> Open:
    """Return the page's first message after the token. Raises InvalidArgument."""
    try:
        async with asyncio.timeout(OPEN_SECONDS):
            message = await socket.receive()
    except TimeoutError:
        raise _invalid("no task was named") from None
    request = decode_message(message.data) if message.type is WSMsgType.TEXT else None
    if not isinstance(request, Open):
        raise _invalid("no task was named")
    return request


async def run_shell(socket: web.WebSocketResponse, relay: RelayClient, request: Open, *, cluster: str) -> None:
    """Run until the shell exits. Raises SwarmError, or ConnectionError if the page goes away, which ends the shell."""
    size = TerminalSize(rows=request.rows, columns=request.columns)
    config = ExecConfig(args=SHELL, env=["TERM=xterm-256color"], tty=True, stdin=True, size=size)
    async with execute_with_hang_up(relay, request.task, config) as stream:
        task = stream.task
        with suppress(ConnectionError):  # the session notices it too, and hangs up
            await socket.send_json({"type": "started", "task": task.name, "node": task.node_name, "cluster": cluster})
        await _Session(socket, stream).run()


class _Session:
    def __init__(self, socket: web.WebSocketResponse, stream: RelayStream) -> None:
        self._socket = socket
        self._stream = stream
        # Input is queued so that a shell which does not read cannot hold up the acknowledgements behind it.
        self._inputs: asyncio.Queue[ExecInput] = asyncio.Queue(_QUEUED_INPUTS_MAX)
        self._unacknowledged_bytes = 0
        self._acknowledged = asyncio.Event()
        self._page_failure: SwarmError | ConnectionError | None = None

    async def run(self) -> None:
        async with sending(self._follow_page()), sending(self._send_inputs()):
            async for output in self._stream.process_outputs():
                if self._page_failure is not None:
                    continue
                if data := output.stdout or output.stderr:
                    await self._show(data)
                elif output.HasField("end"):
                    if output.end.error:
                        raise FailedPrecondition(
                            f"cannot start a shell in {self._stream.task.name}: {output.end.error}",
                            remedy="If its image has no `sh`, run another program with `pyswarm service exec`.",
                        )
                    await self._socket.send_json({"type": "exit", "status": output.end.exit_code})
        if self._page_failure is not None:
            raise self._page_failure

    async def _show(self, data: bytes) -> None:
        self._unacknowledged_bytes += len(data)
        with suppress(ConnectionError):  # `_follow_page` notices it too, and hangs up
            await self._socket.send_bytes(data)
        while self._unacknowledged_bytes > UNACKNOWLEDGED_BYTES_MAX and self._page_failure is None:
            self._acknowledged.clear()
            await self._acknowledged.wait()

    async def _follow_page(self) -> None:
        """Read the page's messages. If it disconnects or fails, send SIGHUP: not every node knows `hangs_up`."""
        try:
            await self._read_page()
        except (SwarmError, ConnectionError) as error:
            self._page_failure = error
            self._acknowledged.set()
            while not self._inputs.empty():
                self._inputs.get_nowait()
            self._queue(ExecInput(signal="SIGHUP"))
            # Raising cancels the stream, and with it any unsent signal. This wait ends early if the shell exits.
            await asyncio.sleep(HANG_UP_SECONDS)
            raise

    async def _read_page(self) -> None:
        async for message in self._socket:
            if message.type is WSMsgType.BINARY:
                self._queue(ExecInput(data=message.data))
            elif message.type is WSMsgType.TEXT:
                match decode_message(message.data):
                    case Resize(rows, columns):
                        self._queue(ExecInput(resize=TerminalSize(rows=rows, columns=columns)))
                    case Ack(size):
                        self._unacknowledged_bytes -= size
                        self._acknowledged.set()
                    case Open():
                        raise _invalid("the shell is already open")
        raise ConnectionResetError("the terminal's page was closed")

    def _queue(self, message: ExecInput) -> None:
        if self._inputs.full():
            raise ResourceExhausted(
                "the shell does not read its input", remedy="Copy large files with `pyswarm service cp`."
            )
        self._inputs.put_nowait(message)

    async def _send_inputs(self) -> None:
        while True:
            await self._stream.send(await self._inputs.get())


def decode_message(text: str) -> Open | Resize | Ack:
    """Parse a text message from the page. Raises InvalidArgument."""
    try:
        return _DECODER.decode(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise _invalid(str(error)) from error


def _invalid(reason: str) -> InvalidArgument:
    return InvalidArgument(f"invalid terminal request: {reason}", remedy="Open the terminal from a task's page.")
