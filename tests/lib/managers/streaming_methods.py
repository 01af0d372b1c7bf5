"""The gRPC methods that stream in either direction, from the protocol's descriptors."""

from functools import cache
from importlib import import_module
from pathlib import Path

from google.protobuf.descriptor import MethodDescriptor

_PROTOCOL = Path(__file__).resolve().parents[3] / "proto/v1"


@cache
def streaming_methods() -> dict[str, MethodDescriptor]:
    """Return the methods by name, such as "Runtime.ReadLogs"."""
    files = [
        import_module(f"pyswarm.proto.v1.{path.stem}_pb2").DESCRIPTOR for path in sorted(_PROTOCOL.glob("*.proto"))
    ]
    return {
        f"{service.name}.{method.name}": method
        for file in files
        for service in file.services_by_name.values()
        for method in service.methods
        if method.client_streaming or method.server_streaming
    }
