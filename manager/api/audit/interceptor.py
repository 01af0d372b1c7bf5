"""The gRPC interceptor that makes calls auditable, and records those that hand out secrets without writing.

It comes after the leader forwarder, so a forwarded call is recorded once, where it is served.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import aclosing
from typing import Any, Final, NamedTuple

import grpc
import grpc.aio

from pyswarm.manager.api.audit.auditor import Call, current_call
from pyswarm.manager.api.audit.operations import action_of, shorten
from pyswarm.manager.api.audit.recorder import Recorder


class SensitiveMethod(NamedTuple):
    """A method that returns secrets. Its call is recorded before the response, unless a write was already recorded."""

    action: str = ""
    """The action to record. By default it is derived from the method's name."""
    applies: Callable[[Any], object] = lambda _: True
    """Whether this response needs a record. A stream always does."""
    object_of: Callable[[Any], str] = lambda _: ""
    """Returns the record's object, given the request."""


_WITH_TOKENS: Final = SensitiveMethod("join-token.read", lambda cluster: cluster.root_ca.join_tokens.ByteSize())

SENSITIVE_METHODS: Final[Mapping[str, SensitiveMethod]] = {
    "/pyswarm.v1.Control/GetCluster": _WITH_TOKENS,
    "/pyswarm.v1.Control/UpdateCluster": _WITH_TOKENS,
    "/pyswarm.v1.Control/GetUnlockKey": SensitiveMethod("unlock-key.read", lambda response: response.key),
    "/pyswarm.v1.Control/Backup": SensitiveMethod(),
    "/pyswarm.v1.LocalCA/CertifyAdministrator": SensitiveMethod(),
    "/pyswarm.v1.LocalCA/CertifyForDockerApi": SensitiveMethod(object_of=lambda request: ",".join(request.hosts)),
    "/pyswarm.v1.RaftOperations/RotateDataKey": SensitiveMethod(),
}


class AuditInterceptor(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]
    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        # grpc.aio runs a call's interceptors and its handler in one task.
        call = Call(details.method, details.invocation_metadata)
        current_call.set(call)
        handler = await continuation(details)
        sensitive = SENSITIVE_METHODS.get(call.method)
        return handler if handler is None or sensitive is None else self._recording(handler, call, sensitive)

    def _recording(self, handler: Any, call: Call, sensitive: SensitiveMethod) -> Any:
        async def record(request: Any) -> None:
            action = sensitive.action or action_of(call.method)
            await self._recorder.record(action, shorten(sensitive.object_of(request)))

        async def unary(request: Any, context: Any) -> Any:
            response = await handler.unary_unary(request, context)
            if not call.has_write_record and sensitive.applies(response):
                await record(request)
            return response

        async def streaming(request: Any, context: Any) -> AsyncIterator[Any]:
            await record(request)
            async with aclosing(handler.unary_stream(request, context)) as responses:
                async for response in responses:
                    yield response

        codecs = handler.request_deserializer, handler.response_serializer
        if handler.response_streaming:
            return grpc.unary_stream_rpc_method_handler(streaming, *codecs)
        return grpc.unary_unary_rpc_method_handler(unary, *codecs)
