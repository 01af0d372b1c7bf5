"""gRPC stubs built from a service's descriptor. The generated `*_pb2_grpc` modules import grpcio; these do not."""

from types import ModuleType
from typing import Any

import pyswarm.proto.v1  # noqa: F401 - first, because it makes protobuf's imports much cheaper

# isort: split
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message_factory import GetMessageClass


def service_stub(channel: Any, messages: ModuleType, service: str) -> Any:
    """Return a stub of a service of a `*_pb2` module. Callers annotate it with the generated stub's type."""
    return _Stub(channel, messages.DESCRIPTOR.services_by_name[service])


class _Stub:
    def __init__(self, channel: Any, service: ServiceDescriptor) -> None:
        self._channel = channel
        self._service = service

    def __getattr__(self, name: str) -> Any:
        method = self._service.methods_by_name.get(name)
        if method is None:
            raise AttributeError(f"{self._service.full_name} has no method {name}")
        kind = "_".join(
            "stream" if streams else "unary" for streams in (method.client_streaming, method.server_streaming)
        )
        return getattr(self._channel, kind)(
            f"/{self._service.full_name}/{name}",
            request_serializer=GetMessageClass(method.input_type).SerializeToString,
            response_deserializer=GetMessageClass(method.output_type).FromString,
        )
