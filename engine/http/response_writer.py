"""Write one response to a connection: complete, chunked, or as the headers of a hijacked stream."""

from collections.abc import Mapping
from contextlib import aclosing
from http import HTTPStatus
from typing import Final

from pyswarm.common.docker_api.versions import docker_release, version_text
from pyswarm.engine.concurrency import run_alongside
from pyswarm.engine.http.body import RequestReader
from pyswarm.engine.http.errors import ClientDisconnected, message_of
from pyswarm.engine.http.responses import Buffered, Hijacked, OnDisconnect, Streamed
from pyswarm.engine.http.wire import Wire
from pyswarm.proto.errors import SwarmError

_WITHOUT_BODY: Final = (204, 304)


class ResponseWriter:
    def __init__(self, wire: Wire, incoming: RequestReader, newest: tuple[int, int]) -> None:
        self._wire = wire
        self._incoming = incoming
        self._default_headers = {
            "Api-Version": version_text(newest),
            "Docker-Experimental": "false",
            "Ostype": "linux",
            "Server": f"Docker/{docker_release(newest)} (linux)",
        }
        self._head_only = False
        self._is_http_1_0 = False
        self.has_begun = False
        self.keep_alive = False

    def configure(self, method: str, *, is_http_1_0: bool, connection: str) -> None:
        """Apply what the request implies for its response. HTTP/1.0 has no chunked encoding."""
        self._head_only = method == "HEAD"
        self._is_http_1_0 = is_http_1_0
        self.keep_alive = not is_http_1_0 and "close" not in connection.lower()

    async def send(self, response: Buffered) -> None:
        length = {} if response.status in _WITHOUT_BODY else {"Content-Length": str(len(response.body))}
        head = self._head(response.status, response.content_type, {**response.headers, **length})
        await self._wire.write(head if self._head_only else head + response.body)

    async def stream(self, response: Streamed) -> None:
        async with aclosing(response.chunks):
            watchers = (self._fail_on_disconnect,) if response.on_disconnect is OnDisconnect.CANCEL else ()
            await run_alongside(self._chunks(response), *watchers, *response.feeders)

    async def hijack(self, response: Hijacked) -> None:
        self.keep_alive, self.has_begun = False, True
        headers = {"Content-Type": response.content_type} if response.content_type else {}
        if response.upgrade:
            headers |= {"Connection": "Upgrade", "Upgrade": response.upgrade}
        status = "101 UPGRADED" if response.upgrade == "tcp" else "101 Switching Protocols"
        try:
            await self._wire.write(_head(status if response.upgrade else "200 OK", {**headers, **response.headers}))
        finally:
            # Run the handler even if the client is gone: it has resources to release.
            await response.handler(self._wire)

    async def _chunks(self, response: Streamed) -> None:
        try:
            async for chunk in response.chunks:
                await self._chunk(response, chunk)
                if self._head_only:
                    return
        except SwarmError as error:
            if not self.has_begun or response.format_error is None:
                raise
            await self._chunk(response, response.format_error(message_of(self._incoming.failure or error)))
        await self._chunk(response, b"")
        if not (self._is_http_1_0 or self._head_only):
            await self._wire.write(b"0\r\n\r\n")

    async def _chunk(self, response: Streamed, chunk: bytes | list[bytes]) -> None:
        if not self.has_begun:
            chunked = {} if self._is_http_1_0 else {"Transfer-Encoding": "chunked"}
            await self._write(
                response, self._head(200, response.content_type, {**response.headers, **chunked}, is_streaming=True)
            )
        if chunk and not self._head_only:
            parts = chunk if isinstance(chunk, list) else [chunk]
            if not self._is_http_1_0:
                parts = [b"%x\r\n%b\r\n" % (len(part), part) for part in parts if part]
            await self._write(response, b"".join(parts))

    async def _write(self, response: Streamed, data: bytes) -> None:
        try:
            await self._wire.write(data)
        except ClientDisconnected:
            if response.on_disconnect is not OnDisconnect.FINISH:
                raise

    async def _fail_on_disconnect(self) -> None:
        await self._incoming.fully_received.wait()
        if not (data := await self._wire.read()):
            raise ClientDisconnected
        # A pipelined request. A disconnect of this client is detected by the next write.
        self._wire.unread(data)

    def _head(self, status: int, content_type: str, headers: Mapping[str, str], *, is_streaming: bool = False) -> bytes:
        """Return the status line and headers. With `is_streaming`, the route may still read the request body."""
        self.has_begun = True
        incoming, interim = self._incoming, b""
        if incoming.awaits_continue and not incoming.fully_received.is_set():
            incoming.awaits_continue = False
            if is_streaming:
                interim = b"HTTP/1.1 100 Continue\r\n\r\n"
            else:
                # It is unknown whether the client will still send that body.
                self.keep_alive = False
        if incoming.failure is not None or status == 413:
            self.keep_alive = False
        type_header = {"Content-Type": content_type} if content_type else {}
        close_header = {} if self.keep_alive else {"Connection": "close"}
        # Python 3.13 renamed 413; dockerd uses the earlier name.
        phrase = "Request Entity Too Large" if status == 413 else HTTPStatus(status).phrase
        all_headers = {**self._default_headers, **type_header, **headers, **close_header}
        return interim + _head(f"{status} {phrase}", all_headers)


def _head(status: str, headers: Mapping[str, str]) -> bytes:
    lines = [f"HTTP/1.1 {status}", *(f"{name}: {value}" for name, value in headers.items())]
    assert all(line.isascii() and line.isprintable() for line in lines), "headers never contain unescaped user input"
    return "\r\n".join([*lines, "", ""]).encode()
