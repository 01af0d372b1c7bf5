"""Wrap a gRPC method handler with hooks, for all four kinds of call."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Any

import grpc

from pyswarm.proto.rpc.identity import Check

Handler = grpc.RpcMethodHandler
Before = Callable[[Any], Awaitable[Check]]
Failed = Callable[[Any, Exception], Awaitable[None]]


def encode_response(handler: Any, response: Any) -> bytes:
    """Serialize a response, unless the servicer has already encoded a large one in parts."""
    encoded: bytes = response if isinstance(response, bytes) else handler.response_serializer(response)
    return encoded


def wrap(handler: Any, *, before: Before, failed: Failed) -> Any:
    """Return `handler` with `before(context)` ahead of its behaviour and `failed(context, error)` for what it raises.

    `failed` ends the call by aborting its context. What `before` returns is asked again before each
    message of a stream.
    """
    serializers = {
        "request_deserializer": handler.request_deserializer,
        "response_serializer": handler.response_serializer and partial(encode_response, handler),
    }
    if handler.response_streaming:
        behaviour = handler.stream_stream if handler.request_streaming else handler.unary_stream

        async def streaming(request: Any, context: Any) -> AsyncIterator[Any]:
            try:
                check = await before(context)
                async with aclosing(behaviour(request, context)) as responses:
                    async for response in responses:
                        check()
                        yield response
            except Exception as error:  # noqa: BLE001 - handed on, never swallowed
                await failed(context, error)

        make = (
            grpc.stream_stream_rpc_method_handler if handler.request_streaming else grpc.unary_stream_rpc_method_handler
        )
        return make(streaming, **serializers)

    single = handler.stream_unary if handler.request_streaming else handler.unary_unary

    async def unary(request: Any, context: Any) -> Any:
        try:
            await before(context)
            return await single(request, context)
        except Exception as error:  # noqa: BLE001 - handed on, never swallowed
            return await failed(context, error)

    make = grpc.stream_unary_rpc_method_handler if handler.request_streaming else grpc.unary_unary_rpc_method_handler
    return make(unary, **serializers)
