"""An HTTP server in a thread, which answers each request with the result of a function."""

import json
import socket
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

Reply = tuple[int, Mapping[str, str], object]
"""Status, headers and body. A body that is no string is sent as JSON."""


class Request(BaseHTTPRequestHandler):
    body: bytes


@contextmanager
def serving(reply: Callable[[Request], Reply], listener: socket.socket | None = None) -> Iterator[int]:
    """Yield the port. The default listener is on loopback."""

    class Handler(Request):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def handle(self) -> None:
            with suppress(ConnectionError, ssl.SSLEOFError):  # tests kill clients in the middle of a request
                super().handle()

        def do_GET(self) -> None:
            self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, headers, body = reply(self)
            content = (body if isinstance(body, str) else json.dumps(body)).encode()
            self.send_response_only(status)
            for name, value in {"Content-Length": str(len(content)), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else content)

        do_POST = do_HEAD = do_GET

    with ThreadingHTTPServer(("", 0), Handler, bind_and_activate=False) as server:
        server.socket.close()
        server.socket = listener or socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.socket.getsockname()[1]
        finally:
            server.shutdown()
