"""A real gRPC client of grpc_backend.py, for a proxy in another network namespace."""

import select
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from socketserver import BaseRequestHandler, ThreadingUnixStreamServer
from threading import Thread
from uuid import uuid4

import grpc
from lib.util.timeouts import TIMEOUT_SECONDS


@contextmanager
def grpc_channel(host: str, connect: Callable[[], socket.socket], *, ca_pem: str = "") -> Iterator[grpc.Channel]:
    """Use TLS if `ca_pem` is set. gRPC cannot adopt a socket, so its bytes are relayed to those from `connect`."""

    class Relay(BaseRequestHandler):
        def handle(self) -> None:
            with connect() as upstream, suppress(ConnectionError):
                peers = {self.request: upstream, upstream: self.request}
                while data := (source := select.select(peers, [], [])[0][0]).recv(65536):
                    peers[source].sendall(data)

    name = uuid4().hex
    target, options = f"unix-abstract:{name}", [("grpc.default_authority", host), ("grpc.enable_http_proxy", 0)]
    with ThreadingUnixStreamServer(f"\0{name}", Relay) as relay:
        Thread(target=relay.serve_forever, args=(0.01,)).start()
        try:
            with (
                grpc.secure_channel(target, grpc.ssl_channel_credentials(ca_pem.encode()), options)
                if ca_pem
                else grpc.insecure_channel(target, options)
            ) as channel:
                yield channel
        finally:
            relay.shutdown()


def answering_task(channel: grpc.Channel) -> str:
    return channel.unary_unary("/Echo/Unary")(b"?", timeout=TIMEOUT_SECONDS).decode().partition(":")[0]


class Chat:
    """A bidirectional stream."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._requests: SimpleQueue[bytes] = SimpleQueue()
        self._replies = channel.stream_stream("/Echo/Chat")(iter(self._requests.get, b""))

    def answering_task(self) -> str:
        self._requests.put(b"?")
        return next(self._replies).decode().partition(":")[0]

    def finish(self) -> grpc.StatusCode:
        self._requests.put(b"")
        return self._replies.code()
