"""A fake volume plugin that speaks Docker's plugin protocol on a unix socket."""

import json
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any


class VolumePlugin(socketserver.UnixStreamServer):
    def __init__(self, socket: Path) -> None:
        self.volumes: dict[str, dict[str, str]] = {}
        self.asked: list[str] = []
        super().__init__(str(socket), _Handler)

    def answer(self, what: str, body: dict[str, Any]) -> dict[str, Any]:
        self.asked.append(what)
        name = body["Name"]
        if what == "Create":
            self.volumes[name] = body["Opts"]
        if name not in self.volumes:
            return {"Err": f"no volume {name}"}
        if what == "Remove":
            if "keep" in self.volumes[name]:
                return {"Err": "it is kept"}
            del self.volumes[name]
        return {"Err": "", "Mountpoint": f"/mnt/{name}"} if what == "Mount" else {"Err": ""}


class _Handler(BaseHTTPRequestHandler):
    server: VolumePlugin

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        response = json.dumps(self.server.answer(self.path.removeprefix("/VolumeDriver."), body)).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)

    def log_message(self, *_: object) -> None:
        """Log nothing: a unix socket's clients have no address."""


@contextmanager
def volume_plugin(socket: Path) -> Iterator[VolumePlugin]:
    socket.parent.mkdir(parents=True, exist_ok=True)
    with VolumePlugin(socket) as plugin:
        serving = threading.Thread(target=plugin.serve_forever, kwargs={"poll_interval": 0.01})
        serving.start()
        try:
            yield plugin
        finally:
            plugin.shutdown()
            serving.join()
