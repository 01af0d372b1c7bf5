"""A gRPC channel wrapper that raises each failed call as a `SwarmError`, never as a silent cancellation.

Unary calls, which are nearly all calls, bypass gRPC's interceptors. Those cost a task and about 40 µs of CPU per call,
a tenth of the client's total.
"""

import asyncio
import enum
from collections.abc import AsyncIterator, Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from weakref import WeakSet

import grpc
import grpc.aio

from pyswarm.common.rpc.core_calls import preserve_status, release_call
from pyswarm.common.rpc.limits import CALL_SECONDS
from pyswarm.common.rpc.tls_reasons import HUNG_UP, tls_reason
from pyswarm.proto.codec.errors import from_status
from pyswarm.proto.errors import SwarmError, Unreachable
from pyswarm.proto.legacy_imports import serve_old_names

_NEVER_CONNECTED = "failed to connect to all addresses"
"""How gRPC core's error begins for a call that never had a connection (`pick_first.cc`)."""

_NO_SETTINGS = "timed out before receiving SETTINGS"

_TCP_TIMEOUT_MESSAGES = ("tcp handshaker shutdown", "connect() timed out")
"""gRPC core's errors for a TCP connect that timed out (`tcp_connect_handshaker.cc`)."""


class ConnectPhase(enum.Enum):
    """The phase in which a connection attempt timed out."""

    TCP_CONNECT = "TCP connect"
    HANDSHAKE = "TLS and HTTP/2 handshake"


def translate(error: grpc.aio.AioRpcError, address: str) -> SwarmError:
    """Return the SwarmError behind a failed call to `address`."""
    translated = _translated(error, address)
    if isinstance(translated, Unreachable):
        translated.was_sent = _NEVER_CONNECTED not in (error.details() or "")
    return translated


def _translated(error: grpc.aio.AioRpcError, address: str) -> SwarmError:
    # A metadatum is a tuple of gRPC's own kind, which the stubs do not know to be one.
    trailing: Any = error.trailing_metadata() or ()
    metadata: dict[str, str | bytes] = dict(trailing)
    code, details = error.code(), error.details() or ""
    if "pyswarm-code" not in metadata:
        if code is grpc.StatusCode.UNAVAILABLE:
            waited = _waited_for(details)
            reason = None if waited is ConnectPhase.TCP_CONNECT else tls_reason(details)
            if waited is ConnectPhase.TCP_CONNECT:
                details = "it does not answer"
            elif reason is HUNG_UP:
                details = "the TLS handshake was not finished"
            elif reason is not None:
                return Unreachable(
                    f"{address} and this machine do not trust each other: {reason.text}", remedy=reason.remedy
                )
            return Unreachable(
                f"cannot reach {address}: {_cause(details)}",
                remedy="Is the daemon running there, and does a firewall let the connection through?",
            )
        if code is grpc.StatusCode.DEADLINE_EXCEEDED:
            return Unreachable(
                f"{address} did not answer in time", remedy="It may be overloaded or disconnected: try again."
            )
    return from_status(code.value[0], details, metadata)


def _waited_for(details: str) -> ConnectPhase | None:
    """Return the phase in which a call's connection timed out; None if the call failed for another reason."""
    if _NEVER_CONNECTED not in details:
        return None
    if any(message in details for message in _TCP_TIMEOUT_MESSAGES):
        return ConnectPhase.TCP_CONNECT
    return ConnectPhase.HANDSHAKE if _NO_SETTINGS in details or tls_reason(details) is HUNG_UP else None


def _cause(details: str) -> str:
    """The useful end of gRPC's nested messages."""
    for known in ("Connection refused", "No route to host", "Network is unreachable", "Connection timed out"):
        if known.lower() in details.lower():
            return known.lower()
    if "No such file or directory" in details:
        return "the socket does not exist"
    return details or "no answer"


class InFlightCalls:
    """The in-flight single-response calls of one channel, and the phase in which its connection last timed out.

    When a channel is closed, gRPC cancels every task that awaits such a call. The task cannot distinguish that from a
    cancellation by its owner, so a task that shares the channel would end silently. These calls are therefore ended
    first, one by one, each as Unreachable.
    """

    def __init__(self) -> None:
        self.waited_for: ConnectPhase | None = None
        self.lasting: WeakSet[Any] = WeakSet()
        """Calls that may stay referenced after they end: streams by their readers, failed calls by their errors."""
        self._calls: set[Any] = set()
        self._idle = asyncio.Event()

    @contextmanager
    def entered(self, call: Any) -> Iterator[None]:
        self._calls.add(call)
        try:
            yield
        except BaseException:
            self.lasting.add(call)
            raise
        finally:
            self._calls.discard(call)
            if not self._calls:
                self._idle.set()

    async def end(self) -> None:
        self._idle.clear()
        for call in list(self._calls):
            call.cancel()
        if self._calls:
            await self._idle.wait()


class _Translating:
    """State shared by all kinds of calls: the address for error messages, and the in-flight calls."""

    def __init__(self, address: str, under_way: InFlightCalls) -> None:
        self.address = address
        self.under_way = under_way

    @contextmanager
    def translated_errors(self, cancelled: int = 0) -> Iterator[None]:
        """`cancelled`: how often the caller's task had been cancelled before, if it waits itself."""
        try:
            yield
        except grpc.aio.AioRpcError as error:
            self.under_way.waited_for = _waited_for(error.details() or "") or self.under_way.waited_for
            raise translate(error, self.address) from error
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is None or task.cancelling() > cancelled:
                raise
            # The call was cancelled, not its caller: its channel was closed.
            raise Unreachable(f"the connection to {self.address} was closed", remedy="Try again.") from error


class _UnaryCall:
    """A call in progress, which can be awaited for its response."""

    def __init__(self, call: Any, translating: _Translating) -> None:
        self._call = call
        self._translating = translating

    def __await__(self) -> Generator[Any, None, Any]:
        caller = asyncio.current_task()
        cancelled = caller.cancelling() if caller is not None else 0
        translating = self._translating
        with translating.under_way.entered(self._call), translating.translated_errors(cancelled):
            return (yield from self._call.__await__())

    def cancel(self) -> bool:
        return bool(self._call.cancel())


class _StreamedResponse(_Translating):
    def _responses(self, call: Any) -> AsyncIterator[Any]:
        self.under_way.lasting.add(call)
        return self._translated(call)

    async def _translated(self, call: Any) -> AsyncIterator[Any]:
        try:
            with self.translated_errors():
                async for response in call:
                    yield response
        finally:
            call.cancel()


class _UnaryStream(_StreamedResponse, grpc.aio.UnaryStreamClientInterceptor):  # type: ignore[type-arg]
    async def intercept_unary_stream(self, continuation: Any, details: Any, request: Any) -> Any:
        return self._responses(await continuation(details, request))


class _StreamStream(_StreamedResponse, grpc.aio.StreamStreamClientInterceptor):  # type: ignore[type-arg]
    async def intercept_stream_stream(self, continuation: Any, details: Any, requests: Any) -> Any:
        call = await continuation(details, requests)
        preserve_status(call)
        return self._responses(call)


class _CompletedCall:
    """A call that has its response: gRPC wraps a bare one for unary requests, but not for streamed ones."""

    def __init__(self, response: Any) -> None:
        self._response = response

    def __await__(self) -> Generator[Any, None, Any]:
        yield from ()
        return self._response

    def cancel(self) -> bool:
        return False

    def cancelled(self) -> bool:
        return False

    def done(self) -> bool:
        return True


class _StreamUnary(_Translating, grpc.aio.StreamUnaryClientInterceptor):  # type: ignore[type-arg]
    async def intercept_stream_unary(self, continuation: Any, details: Any, requests: Any) -> Any:
        call = await continuation(details, requests)
        preserve_status(call)
        with self.under_way.entered(call), self.translated_errors():
            return _CompletedCall(await call)


class SwarmChannel(grpc.aio.Channel):
    """A gRPC channel whose calls raise SwarmErrors."""

    def __init__(
        self, open_channel: Callable[[Sequence[Any]], grpc.aio.Channel], address: str, calls: InFlightCalls
    ) -> None:
        """`open_channel` is given the interceptors; `address` is for messages."""
        self._channel = open_channel([kind(address, calls) for kind in (_UnaryStream, _StreamUnary, _StreamStream)])
        self._translating = _Translating(address, calls)

    def unary_unary(self, *method: Any, **how: Any) -> Any:
        begin = self._channel.unary_unary(*method, **how)

        def call(request: Any, *, timeout: float | None = None, **how: Any) -> _UnaryCall:
            seconds = CALL_SECONDS if timeout is None else timeout
            return _UnaryCall(begin(request, timeout=seconds, **how), self._translating)

        return call

    def unary_stream(self, *method: Any, **how: Any) -> Any:
        return self._channel.unary_stream(*method, **how)

    def stream_unary(self, *method: Any, **how: Any) -> Any:
        return self._channel.stream_unary(*method, **how)

    def stream_stream(self, *method: Any, **how: Any) -> Any:
        return self._channel.stream_stream(*method, **how)

    async def __aenter__(self) -> "SwarmChannel":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        await self._channel.close(grace)
        lasting = self._translating.under_way.lasting
        while lasting:
            release_call(lasting.pop())

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        return self._channel.get_state(try_to_connect)

    async def wait_for_state_change(self, last_observed_state: grpc.ChannelConnectivity) -> None:
        await self._channel.wait_for_state_change(last_observed_state)

    async def channel_ready(self) -> None:
        await self._channel.channel_ready()


serve_old_names(__name__)
