"""Write one response to a connection: complete, chunked, or as the headers of a hijacked stream."""

from collections.abc import Mapping
from contextlib import aclosing
from http import HTTPStatus
from typing import Final

from pyswarm.engine.http.answers import Hijacked, Streamed, WhenGone, Whole
from pyswarm.engine.http.body import Incoming
from pyswarm.engine.http.failures import ClientGone, words_of
from pyswarm.engine.http.wire import Wire
from pyswarm.engine.together import beside
from pyswarm.proto.codec.docker.versions import docker_release, version_text
from pyswarm.proto.errors import SwarmError

_WITHOUT_BODY: Final = (204, 304)


class Reply:
    def __init__(self, wire: Wire, incoming: Incoming, newest: tuple[int, int]) -> None:
        self._wire = wire
        self._incoming = incoming
        self._usual = {
            "Api-Version": version_text(newest),
            "Docker-Experimental": "false",
            "Ostype": "linux",
            "Server": f"Docker/{docker_release(newest)} (linux)",
        }
        self._head_only = False
        self._is_old = False
        self.has_begun = False
        self.keeps_alive = False

    def answers(self, method: str, *, is_old: bool, connection: str) -> None:
        """Apply what the request implies for its response. HTTP/1.0 has no chunked encoding."""
        self._head_only = method == "HEAD"
        self._is_old = is_old
        self.keeps_alive = not is_old and "close" not in connection.lower()

    async def whole(self, answer: Whole) -> None:
        length = {} if answer.status in _WITHOUT_BODY else {"Content-Length": str(len(answer.body))}
        head = self._head(answer.status, answer.content_type, {**answer.headers, **length})
        await self._wire.write(head if self._head_only else head + answer.body)

    async def stream(self, answer: Streamed) -> None:
        async with aclosing(answer.pieces):
            watches = (self._fail_when_gone,) if answer.when_gone is WhenGone.CANCEL else ()
            await beside(self._chunks(answer), *watches, *answer.feeders)

    async def hijack(self, answer: Hijacked) -> None:
        self.keeps_alive, self.has_begun = False, True
        headers = {"Content-Type": answer.content_type} if answer.content_type else {}
        if answer.upgrade:
            headers |= {"Connection": "Upgrade", "Upgrade": answer.upgrade}
        status = "101 UPGRADED" if answer.upgrade == "tcp" else "101 Switching Protocols"
        try:
            await self._wire.write(_head(status if answer.upgrade else "200 OK", {**headers, **answer.headers}))
        finally:
            # Run the handler even if the client is gone: it has resources to release.
            await answer.talk(self._wire)

    async def _chunks(self, answer: Streamed) -> None:
        try:
            async for piece in answer.pieces:
                await self._chunk(answer, piece)
                if self._head_only:
                    return
        except SwarmError as error:
            if not self.has_begun or answer.last_words is None:
                raise
            await self._chunk(answer, answer.last_words(words_of(self._incoming.failure or error)))
        await self._chunk(answer, b"")
        if not (self._is_old or self._head_only):
            await self._wire.write(b"0\r\n\r\n")

    async def _chunk(self, answer: Streamed, piece: bytes) -> None:
        if not self.has_begun:
            chunked = {} if self._is_old else {"Transfer-Encoding": "chunked"}
            await self._write(answer, self._head(200, answer.content_type, {**answer.headers, **chunked}, early=True))
        if piece and not self._head_only:
            await self._write(answer, piece if self._is_old else b"%x\r\n%b\r\n" % (len(piece), piece))

    async def _write(self, answer: Streamed, data: bytes) -> None:
        try:
            await self._wire.write(data)
        except ClientGone:
            if answer.when_gone is not WhenGone.FINISH:
                raise

    async def _fail_when_gone(self) -> None:
        await self._incoming.has_come.wait()
        if not (ahead := await self._wire.read()):
            raise ClientGone
        # A pipelined request. A disconnect of this client is detected by the next write.
        self._wire.unread(ahead)

    def _head(self, status: int, content_type: str, headers: Mapping[str, str], *, early: bool = False) -> bytes:
        """`early`: the route may still read the body."""
        self.has_begun = True
        incoming, before = self._incoming, b""
        if incoming.awaits_continue and not incoming.has_come.is_set():
            incoming.awaits_continue = False
            if early:
                before = b"HTTP/1.1 100 Continue\r\n\r\n"
            else:
                # It is unknown whether the client will still send that body.
                self.keeps_alive = False
        if incoming.failure is not None or status == 413:
            self.keeps_alive = False
        typed = {"Content-Type": content_type} if content_type else {}
        closing = {} if self.keeps_alive else {"Connection": "close"}
        return before + _head(f"{status} {HTTPStatus(status).phrase}", {**self._usual, **typed, **headers, **closing})


def _head(status: str, headers: Mapping[str, str]) -> bytes:
    lines = [f"HTTP/1.1 {status}", *(f"{name}: {value}" for name, value in headers.items())]
    assert all(line.isascii() and line.isprintable() for line in lines), "no header holds a user's text as it is"
    return "\r\n".join([*lines, "", ""]).encode()
