"""Conversions for the wire: model records <-> protobuf messages, and errors <-> gRPC status (pure)."""
