"""Helpers for TLS tests: throw-away certificate authorities and gRPC servers with real certificates."""
