"""Response types that a route returns: complete, streamed, or hijacked (the route takes over the connection)."""

import enum
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from pyswarm.common.docker_api.frames import FAILURE, frame
from pyswarm.engine.http.wire import Wire

JSON: Final = "application/json"
TAR: Final = "application/x-tar"
RAW_STREAM: Final = "application/vnd.docker.raw-stream"


HijackHandler = Callable[[Wire], Awaitable[None]]
Chunks = AsyncGenerator[bytes | list[bytes], None]
"""The items of a list are separate HTTP chunks that are sent with one write."""


@dataclass(frozen=True)
class Buffered:
    status: int
    body: bytes = b""
    content_type: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)


class OnDisconnect(enum.Enum):
    """What happens to a streamed response when its client disconnects."""

    END_AT_NEXT_WRITE = "the stream ends at its next chunk; a client that has only half-closed gets all of it"
    CANCEL = "the stream is cancelled immediately, since it may be idle forever"
    FINISH = "the stream runs to its end, so that the requested operation completes"


@dataclass(frozen=True)
class Streamed:
    """A chunked response with status 200.

    The headers are sent with the first chunk, so a SwarmError before that still sets the status; yield b"" to send them
    early. A later error is sent through `format_error`; without that, the connection is cut.

    `feeders` run alongside `chunks` for as long as it is read, because a generator must not hold a task group across a
    yield.
    """

    chunks: Chunks
    content_type: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    on_disconnect: OnDisconnect = OnDisconnect.END_AT_NEXT_WRITE
    format_error: Callable[[str], bytes] | None = None
    feeders: tuple[Callable[[], Coroutine[Any, Any, None]], ...] = ()


@dataclass(frozen=True)
class Hijacked:
    """`handler` gets the connection once the headers are sent, and the connection is closed when it returns.

    It never reads the request's body. The status is 101 with `upgrade`, and 200 without.
    """

    handler: HijackHandler
    upgrade: str = ""
    content_type: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)


Response = Buffered | Streamed | Hijacked


def json_line(value: Any, end: bytes = b"\n") -> bytes:
    return msgspec.json.encode(value) + end


def json_response(value: Any, status: int = 200) -> Buffered:
    return Buffered(status, json_line(value), JSON)


def empty(status: int = 204) -> Buffered:
    return Buffered(status)


def progress(
    messages: AsyncGenerator[Mapping[str, Any] | None, None], *, on_disconnect: OnDisconnect = OnDisconnect.CANCEL
) -> Streamed:
    """Return the response of pull, push, load, import and build: one JSON object per line. None sends the headers."""

    async def lines() -> AsyncGenerator[bytes, None]:
        async with aclosing(messages):
            async for message in messages:
                yield b"" if message is None else json_line(message, b"\r\n")

    def format_error(message: str) -> bytes:
        # Docker's CLI reads `errorDetail`, and docker-py reads `error`.
        return json_line({"errorDetail": {"message": message}, "error": message}, b"\r\n")

    return Streamed(lines(), JSON, on_disconnect=on_disconnect, format_error=format_error)


def stream_type(version: tuple[int, int], *, tty: bool) -> str:
    return RAW_STREAM if tty or version < (1, 42) else "application/vnd.docker.multiplexed-stream"


def log_response(chunks: Chunks, version: tuple[int, int], *, tty: bool, follow: bool) -> Streamed:
    """Return a log response. `chunks` must already be multiplexed frames, unless the container has a TTY."""

    def error_line(message: str) -> bytes:
        line = f"Error grabbing logs: {message}\n".encode()
        return line if tty else frame(FAILURE, line)

    content_type = stream_type(version, tty=tty) if version >= (1, 42) else ""
    on_disconnect = OnDisconnect.CANCEL if follow else OnDisconnect.END_AT_NEXT_WRITE
    return Streamed(chunks, content_type, on_disconnect=on_disconnect, format_error=error_line)
