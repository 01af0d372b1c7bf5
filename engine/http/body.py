"""Read one request from a connection with h11: its head immediately, its body when the route asks for it."""

import asyncio
from collections.abc import AsyncIterator
from typing import Final

import h11

from pyswarm.engine.http.errors import HttpError
from pyswarm.engine.http.wire import Wire

HEAD_BYTES_MAX: Final = 1 << 20
HEAD_SECONDS: Final = 30.0
"""Timeout from the first byte of a request's headers to the last."""

IDLE_TIMEOUT_SECONDS: Final = 600.0
"""Idle timeout within a body, which may come from a slow pipe: `docker save | docker load`."""


class RequestReader:
    """Reads one request. Later bytes (the next request, or a hijacked stream's input) are left in the `Wire`."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        # One parser per request. Responses bypass it, because h11 would reject many of Docker's responses.
        self._parser = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._prefetched = b""
        self._read_lock = asyncio.Lock()
        self.awaits_continue = False
        self.fully_received = asyncio.Event()
        """Set once the whole request has been read from the wire."""
        self.failure: HttpError | None = None
        """Why reading the body failed. A gRPC call that was fed from the body fails with a different error."""

    async def head(self) -> h11.Request:
        """Raises HttpError."""
        try:
            async with asyncio.timeout(HEAD_SECONDS):
                head = await self._next_event()
        except TimeoutError as error:
            raise HttpError(408, f"request headers not received within {HEAD_SECONDS:g} seconds") from error
        if not isinstance(head, h11.Request):
            raise HttpError(400, "malformed HTTP request: no request line")
        self.awaits_continue = self._parser.they_are_waiting_for_100_continue
        self._prefetched = self._buffered()
        return head

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the rest of the body. Raises HttpError if it is truncated."""
        prefetched, self._prefetched = self._prefetched, b""
        if prefetched:
            yield prefetched
        if self.failure is not None:
            raise self.failure
        if self.awaits_continue and not self.fully_received.is_set():
            self.awaits_continue = False
            await self._wire.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        try:
            while not self.fully_received.is_set():
                async with self._read_lock:
                    if self.fully_received.is_set():
                        break
                    data = self._body_data(await self._next_event()) + self._buffered()
                if data:
                    yield data
        except HttpError as error:
            self.failure = error
            raise

    def _buffered(self) -> bytes:
        """Return the body data that is already buffered: clients send a tar in chunks of half a kilobyte."""
        chunks = []
        while not self.fully_received.is_set() and (event := self._parse()) is not h11.NEED_DATA:
            chunks.append(self._body_data(event))
        return b"".join(chunks)

    def _body_data(self, event: object) -> bytes:
        if isinstance(event, h11.Data):
            return bytes(event.data)
        self._wire.unread(self._parser.trailing_data[0])
        self.fully_received.set()
        return b""

    async def _next_event(self) -> object:
        while (event := self._parse()) is h11.NEED_DATA:
            try:
                async with asyncio.timeout(IDLE_TIMEOUT_SECONDS):
                    self._parser.receive_data(await self._wire.read())
            except TimeoutError as error:
                raise HttpError(408, f"no request data received for {IDLE_TIMEOUT_SECONDS:g} seconds") from error
        return event

    def _parse(self) -> object:
        try:
            return self._parser.next_event()
        except h11.RemoteProtocolError as error:
            # The text after the colon is the offending line, which may contain credentials.
            reason = str(error).partition(":")[0]
            if error.error_status_hint == 431:
                reason = f"headers are larger than {HEAD_BYTES_MAX} bytes"
            raise HttpError(error.error_status_hint, f"malformed HTTP request: {reason}") from error
