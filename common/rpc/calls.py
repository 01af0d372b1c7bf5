"""A gRPC channel wrapper that raises each failed call as a `SwarmError`, never as a silent cancellation.

It does not use gRPC's interceptors. Those cost a task and about 40 µs of CPU per call, and put each stream in a
reference cycle, which keeps it open after its reader has left.
"""

import asyncio
import enum
from collections.abc import AsyncIterable, AsyncIterator, Callable, Generator, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from weakref import WeakSet

import grpc
import grpc.aio

from pyswarm.common.rpc.core_calls import preserve_status, read_to_completion, release_call
from pyswarm.common.rpc.limits import CALL_SECONDS
from pyswarm.common.rpc.tls_reasons import HUNG_UP, tls_reason
from pyswarm.proto.codec.errors import from_status
from pyswarm.proto.errors import SwarmError, Unreachable

_EOF = grpc.aio.EOF  # type: ignore[attr-defined]  # the stubs lack it

_NEVER_CONNECTED = "failed to connect to all addresses"
"""The start of gRPC core's error for a call that never had a connection (`pick_first.cc`)."""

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
    # The type stubs do not know that gRPC's metadata entries are tuples.
    trailing: Any = error.trailing_metadata() or ()
    metadata: dict[str, str | bytes] = dict(trailing)
    code, details = error.code(), error.details() or ""
    if "pyswarm-code" not in metadata:
        if code is grpc.StatusCode.UNAVAILABLE:
            phase = _timed_out_phase(details)
            reason = None if phase is ConnectPhase.TCP_CONNECT else tls_reason(details)
            if phase is ConnectPhase.TCP_CONNECT:
                details = "it does not answer"
            elif reason is HUNG_UP:
                details = "the TLS handshake was not finished"
            elif reason is not None:
                return Unreachable(
                    f"{address} and this machine do not trust each other: {reason.text}",
                    remedy=reason.remedy,
                    reason=reason.code,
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


def _timed_out_phase(details: str) -> ConnectPhase | None:
    """Return the phase in which a call's connection timed out; None if the call failed for another reason."""
    if _NEVER_CONNECTED not in details:
        return None
    if any(message in details for message in _TCP_TIMEOUT_MESSAGES):
        return ConnectPhase.TCP_CONNECT
    return ConnectPhase.HANDSHAKE if _NO_SETTINGS in details or tls_reason(details) is HUNG_UP else None


def _cause(details: str) -> str:
    """Extract the root cause from gRPC's nested messages."""
    for cause in ("Connection refused", "No route to host", "Network is unreachable", "Connection timed out"):
        if cause.lower() in details.lower():
            return cause.lower()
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
        self.timed_out_phase: ConnectPhase | None = None
        self.unreleased: WeakSet[Any] = WeakSet()
        """Calls that may still be referenced after they end: a stream by its reader, a failed call by its error."""
        self._calls: set[Any] = set()
        self._idle = asyncio.Event()

    @contextmanager
    def entered(self, call: Any) -> Iterator[None]:
        self._calls.add(call)
        try:
            yield
        except BaseException:
            self.unreleased.add(call)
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


class _ErrorTranslator:
    """State shared by all kinds of calls: the address for error messages, and the in-flight calls."""

    def __init__(self, address: str, in_flight: InFlightCalls) -> None:
        self.address = address
        self.in_flight = in_flight

    @contextmanager
    def translated_errors(self, cancel_count: int) -> Iterator[None]:
        """`cancel_count` is the `cancelling()` count of the caller's task before it began to wait."""
        try:
            yield
        except grpc.aio.AioRpcError as error:
            self.in_flight.timed_out_phase = _timed_out_phase(error.details() or "") or self.in_flight.timed_out_phase
            raise translate(error, self.address) from error
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is None or task.cancelling() > cancel_count:
                raise
            # The call was cancelled, not its caller: its channel was closed.
            raise Unreachable(f"the connection to {self.address} was closed", remedy="Try again.") from error


class _UnaryCall:
    """A call in progress, which can be awaited for its response."""

    def __init__(self, call: Any, translator: _ErrorTranslator) -> None:
        self._call = call
        self._translator = translator

    def __await__(self) -> Generator[Any, None, Any]:
        with self._translator.in_flight.entered(self._call), self._translator.translated_errors(_cancel_count()):
            return (yield from self._call.__await__())

    def cancel(self) -> bool:
        return bool(self._call.cancel())


class _StreamingCall:
    """A call that streams in either direction. It is cancelled as soon as nothing refers to it.

    So `async for message in stub.Method(request)` ends the call however the loop is left. That relies on reference
    counting: neither gRPC's call nor a generator may refer back to this object.
    """

    def __init__(self, call: Any, translator: _ErrorTranslator) -> None:
        self._call = call
        self._translator = translator
        translator.in_flight.unreleased.add(call)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)

    def __await__(self) -> Generator[Any, None, Any]:
        try:
            return (yield from _UnaryCall(self._call, self._translator).__await__())
        finally:
            self.cancel()

    def __aiter__(self) -> "_StreamingCall":
        return self

    async def __anext__(self) -> Any:
        if (response := await self.read()) is _EOF:
            raise StopAsyncIteration
        return response

    async def read(self) -> Any:
        with self._translator.translated_errors(_cancel_count()):
            try:
                return await read_to_completion(self._call.read())
            except asyncio.CancelledError:
                self.cancel()
                raise

    async def write(self, request: Any) -> None:
        with self._translator.translated_errors(_cancel_count()):
            await self._call.write(request)

    def cancel(self) -> bool:
        """End the call, and free what it has received but not delivered."""
        was_running = not self._call.done()
        release_call(self._call)
        return was_running

    async def aclose(self) -> None:
        self.cancel()

    def __del__(self) -> None:
        self.cancel()


def _cancel_count() -> int:
    caller = asyncio.current_task()
    return caller.cancelling() if caller is not None else 0


def _start_with_requests(start_call: Callable[..., Any], request_iterator: Any = None, **options: Any) -> Any:
    """Start a call whose requests are read only while it lasts.

    gRPC reads them in a task of its own. If the server ends the call, that task would wait for the next one for ever.
    """

    async def until_call_ends() -> AsyncIterator[Any]:
        sender = asyncio.current_task()
        assert sender is not None
        call.add_done_callback(lambda _: sender.cancel())
        try:
            async for request in request_iterator:
                yield request
        except asyncio.CancelledError:
            # gRPC would format the traceback for a debug message, which takes a millisecond.
            if not call.done():
                raise

    is_async = isinstance(request_iterator, AsyncIterable)
    call = start_call(until_call_ends() if is_async else request_iterator, **options)
    preserve_status(call)
    return call


class SwarmChannel(grpc.aio.Channel):
    """A gRPC channel whose calls raise SwarmErrors."""

    def __init__(self, channel: grpc.aio.Channel, address: str, calls: InFlightCalls) -> None:
        """`address` appears in error messages."""
        self._channel = channel
        self._translator = _ErrorTranslator(address, calls)

    def unary_unary(self, *method: Any, **kwargs: Any) -> Any:
        start_call = self._channel.unary_unary(*method, **kwargs)

        def call(request: Any, *, timeout: float | None = None, **kwargs: Any) -> _UnaryCall:
            seconds = CALL_SECONDS if timeout is None else timeout
            return _UnaryCall(start_call(request, timeout=seconds, **kwargs), self._translator)

        return call

    def unary_stream(self, *method: Any, **kwargs: Any) -> Any:
        return self._streaming(self._channel.unary_stream(*method, **kwargs))

    def stream_unary(self, *method: Any, **kwargs: Any) -> Any:
        return self._streaming(partial(_start_with_requests, self._channel.stream_unary(*method, **kwargs)))

    def stream_stream(self, *method: Any, **kwargs: Any) -> Any:
        return self._streaming(partial(_start_with_requests, self._channel.stream_stream(*method, **kwargs)))

    def _streaming(self, start_call: Callable[..., Any]) -> Callable[..., _StreamingCall]:
        return lambda *request, **options: _StreamingCall(start_call(*request, **options), self._translator)

    async def __aenter__(self) -> "SwarmChannel":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        await self._channel.close(grace)
        unreleased = self._translator.in_flight.unreleased
        while unreleased:
            release_call(unreleased.pop())

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        return self._channel.get_state(try_to_connect)

    async def wait_for_state_change(self, last_observed_state: grpc.ChannelConnectivity) -> None:
        await self._channel.wait_for_state_change(last_observed_state)

    async def channel_ready(self) -> None:
        await self._channel.channel_ready()
