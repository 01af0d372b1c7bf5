"""Serve one HTTP connection: read a request, dispatch it to its route, repeat. reply.py writes the responses."""

import asyncio
from contextlib import suppress
from typing import Final

import h11

from pyswarm.engine.http.answers import Answer, Hijacked, Streamed, Whole, json_answer
from pyswarm.engine.http.body import Incoming
from pyswarm.engine.http.failures import ClientGone, Refused, status_of, words_of
from pyswarm.engine.http.reply import Reply
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.router import Router
from pyswarm.engine.http.target import read_target
from pyswarm.engine.http.wire import Wire
from pyswarm.engine.node import Node
from pyswarm.proto.errors import Internal, SwarmError
from pyswarm.proto.log import get_logger

log = get_logger(__name__)

LINGER_SECONDS: Final = 2.0
"""How long to read and discard a client's data before closing its connection.

Closing a socket with unread data resets it, and the client may then lose the response.
"""

UNWANTED_BYTES_MAX: Final = 256 * 1024
"""How much of a body that the route did not read is discarded so that the connection can be reused."""


async def serve_connection(wire: Wire, router: Router, node: Node) -> None:
    """Serve requests until the connection ends, then close it."""
    try:
        # No idle timeout: the connection pools of Go and Python clients keep connections open indefinitely.
        while first := await wire.read():
            # Some clients follow a body with a CRLF that is not counted in its length.
            if begun := first.lstrip(b"\r\n"):
                wire.unread(begun)
                if not await _Exchange(wire, router, node).run():
                    await _linger(wire)
                    break
    except ClientGone:
        log.debug("client disconnected before the response")
    finally:
        wire.close()


async def _linger(wire: Wire) -> None:
    with suppress(TimeoutError):
        wire.end_writing()
        async with asyncio.timeout(LINGER_SECONDS):
            while await wire.read():
                pass


class _Exchange:
    """One request and its response."""

    def __init__(self, wire: Wire, router: Router, node: Node) -> None:
        self._router = router
        self._node = node
        self._incoming = Incoming(wire)
        self._reply = Reply(wire, self._incoming, node.newest_version)
        self._precondition = 409
        self._what = ""

    async def run(self) -> bool:
        """Return whether the connection can take another request."""
        try:
            await self._send(await self._answer(await self._incoming.head()))
        except ClientGone:
            raise
        except SwarmError as error:
            await self._fail(self._incoming.failure or error)
        except Exception as error:
            log.exception("unexpected error while handling a request", request=self._what)
            await self._fail(Internal(f"{self._what} has failed: {type(error).__name__}"))
        return self._reply.keeps_alive and await self._read_away()

    async def _answer(self, head: h11.Request) -> Answer:
        headers = _headers(head)
        method = head.method.decode()
        self._reply.answers(method, is_old=head.http_version < b"1.1", connection=headers.get("connection", ""))
        target = read_target(head.target.decode(), self._node.newest_version)
        if target.moved_to:
            return Whole(301, headers={"Location": target.moved_to})
        self._what = f"{method} {target.path[:200]}"
        log.debug("received request", request=self._what)
        if method == "OPTIONS":
            return Whole(200)
        found = self._router.find(method, target.path)
        if found is None:
            raise Refused(404, "page not found")
        route, name = found
        self._precondition = route.precondition
        request = Request(
            node=self._node, method=method, path=target.path, name=name, version=target.version, query=target.query,
            headers=headers, incoming=self._incoming,
        )  # fmt: skip
        return await route.handler(request)

    async def _send(self, answer: Answer) -> None:
        if isinstance(answer, Streamed):
            await self._reply.stream(answer)
        elif isinstance(answer, Hijacked):
            # Some clients send their options in a body: those must not reach a container's stdin.
            self._incoming.awaits_continue = False
            if not await self._read_away():
                raise self._incoming.failure or Refused(400, "the request's body does not end")
            await self._reply.hijack(answer)
        else:
            await self._reply.whole(answer)

    async def _fail(self, error: SwarmError) -> None:
        if self._reply.has_begun:
            log.info("response aborted", request=self._what, reason=error.message)
            self._reply.keeps_alive = False
        else:
            status = status_of(error, precondition=self._precondition)
            await self._reply.whole(json_answer({"message": words_of(error)}, status))

    async def _read_away(self) -> bool:
        """Discard the rest of the body; return whether the whole request has been read."""
        left = UNWANTED_BYTES_MAX
        if not self._incoming.has_come.is_set():
            with suppress(Refused, TimeoutError):
                async with asyncio.timeout(LINGER_SECONDS):
                    async for piece in self._incoming.pieces():
                        if (left := left - len(piece)) < 0:
                            break
        return self._incoming.has_come.is_set()


def _headers(head: h11.Request) -> dict[str, str]:
    values: dict[str, list[str]] = {}
    for name, value in head.headers:
        values.setdefault(name.decode(), []).append(value.decode("latin-1"))
    if "content-length" in values and "transfer-encoding" in values:
        # Request smuggling: a proxy in front may have used the other header, and passed what we would take for a
        # request.
        raise Refused(400, "malformed HTTP request: it has both Content-Length and Transfer-Encoding")
    return {name: ", ".join(each) for name, each in values.items()}
