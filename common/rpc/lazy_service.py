"""Register a gRPC service from its protobuf descriptor, and create its servicer at the first authorized call.

For a service that is never called, a daemon loads neither the servicer's modules nor the generated `_pb2_grpc` module.
The `_pb2` module is loaded, because it holds the access rules (access.py).
"""

from collections.abc import Callable
from functools import cache, partial
from types import ModuleType
from typing import Any

import grpc
from google.protobuf.message_factory import GetMessageClass

from pyswarm.common.rpc.server import AddServicer

# By whether the request and the response are streams.
_HANDLER_FACTORIES: dict[tuple[bool, bool], Callable[..., Any]] = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, False): grpc.stream_unary_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}


def lazy_service(pb2_module: ModuleType, name: str, create_servicer: Callable[[], object]) -> AddServicer:
    """Return a function that adds the service `name` to servers from `build_server`, which share one servicer.

    `create_servicer` runs on the event loop, after all interceptors have admitted a call. If it raises, that call fails
    and the next one tries again.
    """
    service = pb2_module.DESCRIPTOR.services_by_name[name]
    get_servicer = cache(create_servicer)

    # gRPC would run a plain function in a thread, but sees only the asynchronous wrapper of `AuthInterceptor`.
    def call(method_name: str, request: Any, context: Any) -> Any:
        return getattr(get_servicer(), method_name)(request, context)

    handlers = {
        method.name: _HANDLER_FACTORIES[method.client_streaming, method.server_streaming](
            partial(call, method.name),
            request_deserializer=GetMessageClass(method.input_type).FromString,
            response_serializer=GetMessageClass(method.output_type).SerializeToString,
        )
        for method in service.methods
    }
    generic_handler = grpc.method_handlers_generic_handler(service.full_name, handlers)
    return lambda server: server.add_generic_rpc_handlers([generic_handler])
