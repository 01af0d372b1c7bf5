"""Wrap a gRPC method handler with hooks, for all four kinds of call."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Any, Final, TypeVar

import grpc
import grpc.aio

from pyswarm.common.rpc.core_calls import read_to_completion
from pyswarm.common.rpc.identity import Check
from pyswarm.proto.errors import SwarmError

T = TypeVar("T")

Handler = grpc.RpcMethodHandler
Before = Callable[[Any], Awaitable[tuple[Check, bool]]]
Failed = Callable[[Any, Any, Exception], Awaitable[None]]

RECHECK_SECONDS: Final = 0.25
"""How often a user's pending call is reauthorized. It is polled because expiry and leader loss are not writes."""

_CANCELLATION_SECONDS: Final = 5.0

_END: Final = object()


class ReportedRefusal(Exception):
    """Wraps a refusal that was already logged, here or on the leader, so that `AuthInterceptor` skips it."""

    def __init__(self, error: SwarmError) -> None:
        super().__init__(error.message)
        self.error = error


def encode_response(handler: Any, response: Any) -> bytes:
    """Serialize a response, unless the servicer has already encoded a large one in parts."""
    encoded: bytes = response if isinstance(response, bytes) else handler.response_serializer(response)
    return encoded


def wrap(handler: Any, *, before: Before, succeeded: Callable[[], None], failed: Failed, may_be_large: bool) -> Any:
    """Wrap `handler`: call `before(context)` first, and `failed` if either of them raises.

    `failed(request, context, error)` ends the call by aborting its context. `before` returns a check, which is run
    again before each message of a stream, and whether to run it periodically too while the call waits. A cancelled call
    reaches neither `succeeded` nor `failed`. Streamed requests that `may_be_large` are read with `read_to_completion`.
    """
    serializers = {
        "request_deserializer": handler.request_deserializer,
        "response_serializer": handler.response_serializer and partial(encode_response, handler),
    }

    def requests_of(request: Any, context: Any) -> Any:
        return _requests(context) if handler.request_streaming and may_be_large else request

    if handler.response_streaming:
        behaviour = handler.stream_stream if handler.request_streaming else handler.unary_stream

        # Not a generator: gRPC would drop it without closing it if the caller leaves, and log a failed write.
        async def streaming(request: Any, context: Any) -> None:
            try:
                check, is_polled = await before(context)
                async with aclosing(behaviour(requests_of(request, context), context)) as responses:
                    if is_polled:
                        while (response := await _await_with_checks(anext(responses, _END), check)) is not _END:
                            check()
                            await _write(context, response)
                    else:
                        async for response in responses:
                            check()
                            await _write(context, response)
                succeeded()
            except Exception as error:  # noqa: BLE001 - handed on, never swallowed
                await failed(request, context, error)

        factory = (
            grpc.stream_stream_rpc_method_handler if handler.request_streaming else grpc.unary_stream_rpc_method_handler
        )
        return factory(streaming, **serializers)

    unary_method = handler.stream_unary if handler.request_streaming else handler.unary_unary

    async def unary(request: Any, context: Any) -> Any:
        try:
            check, is_polled = await before(context)
            pending = unary_method(requests_of(request, context), context)
            response = await (_await_with_checks(pending, check) if is_polled else pending)
            succeeded()
            return response
        except Exception as error:  # noqa: BLE001 - handed on, never swallowed
            return await failed(request, context, error)

    factory = grpc.stream_unary_rpc_method_handler if handler.request_streaming else grpc.unary_unary_rpc_method_handler
    return factory(unary, **serializers)


async def _requests(context: Any) -> AsyncIterator[Any]:
    while (request := await read_to_completion(context.read())) is not grpc.aio.EOF:  # type: ignore[attr-defined]
        yield request


async def _write(context: Any, response: Any) -> None:
    try:
        await context.write(response)
    except grpc.aio.BaseError as error:
        # The call is over, and gRPC is about to cancel this task. That must not interrupt the servicer's cleanup.
        await asyncio.sleep(_CANCELLATION_SECONDS)
        raise asyncio.CancelledError from error


async def _await_with_checks(work: Awaitable[T], check: Check) -> T:
    """Await `work`. If `check` fails meanwhile, cancel it and raise that error."""
    loop = asyncio.get_running_loop()
    refusal: SwarmError | None = None
    timer: asyncio.TimerHandle

    def poll() -> None:
        nonlocal refusal, timer
        try:
            check()
        except SwarmError as error:
            refusal = error
            scope.reschedule(loop.time())
        else:
            timer = loop.call_later(RECHECK_SECONDS, poll)

    timer = loop.call_later(RECHECK_SECONDS, poll)
    try:
        async with asyncio.timeout(None) as scope:
            return await work
    except TimeoutError:
        if refusal is None:
            raise
        raise refusal from None
    finally:
        timer.cancel()
