"""A gRPC server whose messages are plain bytes: `grpc_backend.py [PEM]`. It imports only grpc, to run in an image.

It listens on port 9000, and with a key and certificate also on 9443 with TLS. Each reply starts with the host name.
"""

import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc

PORT, TLS_PORT = 9000, 9443


def main() -> None:
    server = grpc.server(ThreadPoolExecutor(64))
    handlers = {
        "Unary": grpc.unary_unary_rpc_method_handler(_unary),
        "Split": grpc.unary_stream_rpc_method_handler(_split),
        "Join": grpc.stream_unary_rpc_method_handler(lambda requests, _: _reply(b" ".join(requests))),
        "Chat": grpc.stream_stream_rpc_method_handler(lambda requests, _: map(_reply, requests)),
    }
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Echo", handlers)])
    server.add_insecure_port(f"0.0.0.0:{PORT}")
    for pem in map(str.encode, sys.argv[1:]):
        server.add_secure_port(f"0.0.0.0:{TLS_PORT}", grpc.ssl_server_credentials([(pem, pem)]))
    server.start()
    print("listening", flush=True)
    server.wait_for_termination()


def _unary(request: bytes, context: grpc.ServicerContext) -> bytes:
    context.set_trailing_metadata((("peer", context.peer()),))
    if not request:
        context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the request is empty")
    return _reply(request)


def _split(request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
    yield from map(_reply, request.split())
    context.abort(grpc.StatusCode.OUT_OF_RANGE, "no more words")


def _reply(message: bytes) -> bytes:
    return socket.gethostname().encode() + b":" + message


if __name__ == "__main__":
    main()
