"""Remove unknown fields from every request to a manager, before the request is served, forwarded or relayed.

Protobuf keeps unknown fields through copies, so they would reach the leader, an agent or the runtime, which may know
them and assume that this manager has checked them. Servicers check the declared fields.
docs/contributing/decisions/unknown-fields.md has the design.
"""

from collections.abc import AsyncIterator, Iterable
from typing import Any, Final

import grpc.aio
from google.protobuf.message import DecodeError, Message

from pyswarm.manager.api.audit.requests import request_class_of
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import control_pb2

MARKER: Final = b"\xf8\xff\xff\xff\x0f\x01"
"""Replaces the removed fields, so that `check_understood` still refuses the request, also on an older leader.

It is the value 1 in the field with the highest possible number, which no message declares.
"""

_RELAYED_OUTPUT: Final = "/pyswarm.v1.RelayAgent/SendOutput"
"""Its requests are an agent's responses to a client, which does not trust them."""


class UnknownFieldFilter(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]
    """Runs after the auth interceptor and before the leader forwarder, on each listener."""

    def __init__(self) -> None:
        # The original and the wrapped handler by method, so that each is wrapped only once.
        self._wrapped: dict[str, tuple[Any, Any]] = {}

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        handler = await continuation(details)
        if handler is None or details.method == _RELAYED_OUTPUT:
            return handler

        original, wrapped = self._wrapped.get(details.method, (None, None))
        if original is not handler:
            wrapped = _filtered(handler, request_class_of(details.method))
            self._wrapped[details.method] = (handler, wrapped)
        return wrapped


def _filtered(handler: Any, request_class: type[Message]) -> Any:
    directions = (handler.request_streaming, handler.response_streaming)
    kind = "_".join("stream" if is_stream else "unary" for is_stream in directions)
    behaviour = getattr(handler, kind)
    apply_filter = _FilteredStream if handler.request_streaming else without_unknown_fields

    # gRPC would run a plain function in a thread, but sees only the asynchronous wrapper of `AuthInterceptor`.
    def call(request: Any, context: Any) -> Any:
        return behaviour(apply_filter(request, request_class), context)

    return handler._replace(**{kind: call})


class _FilteredStream(AsyncIterator[Message | bytes]):
    """Not a generator, which would have to be closed."""

    def __init__(self, requests: AsyncIterator[Message | bytes], request_class: type[Message]) -> None:
        self._requests = requests
        self._request_class = request_class

    async def __anext__(self) -> Message | bytes:
        return without_unknown_fields(await anext(self._requests), self._request_class)


def without_unknown_fields(request: Message | bytes, request_class: type[Message]) -> Message | bytes:
    """Filter a message in place, or encode a serialized one anew. Raises InvalidArgument if it is malformed."""
    if isinstance(request, Message):
        _discard_and_encode(request, original=request.SerializeToString())
        return request

    try:
        return _discard_and_encode(request_class.FromString(request), original=request)
    except DecodeError as error:
        raise InvalidArgument(
            f"the request is not a valid {request_class.DESCRIPTOR.name}",
            remedy="Generate the client from pyswarm's .proto files.",
        ) from error


def _discard_and_encode(request: Message, *, original: bytes) -> bytes:
    request.DiscardUnknownFields()
    encoded = request.SerializeToString()
    if len(encoded) == len(original):
        return encoded

    # The sizes also differ if the caller merely encodes differently, so compare two encodings of our own.
    unfiltered = type(request).FromString(original)
    for part, unfiltered_part in zip(_refusable_parts(request), _refusable_parts(unfiltered), strict=True):
        if part.ByteSize() != unfiltered_part.ByteSize():
            part.MergeFromString(MARKER)
    return request.SerializeToString()


def _refusable_parts(request: Message) -> Iterable[Message]:
    """The writes of a batch succeed or fail one by one."""
    return request.writes if isinstance(request, control_pb2.WriteRequest) else (request,)
