"""A registry on loopback whose transfers stop halfway for as long as it is told to hold them, and then fail."""

import gzip
import hashlib
import json
import os
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.synchronize import Event
from typing import Any

from lib.soak.streams.fixtures import SLOW_REGISTRY_PORT
from lib.soak.streams.world import half_an_archive

from pyswarm.deploy.lab import images

_MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def missing_image() -> tuple[bytes, bytes]:
    """Return the manifest and config of a new image whose layer nobody has."""
    template = images.image_of_layer(os.urandom(16), {})
    manifest = json.loads(template.manifest)
    manifest["layers"][0]["size"] = 2 * len(half_an_archive())
    return json.dumps(manifest).encode(), template.config


def serve(is_released: Event, is_listening: Event) -> None:
    """Every tag names a new image. Runs for ever."""
    documents: dict[str, bytes] = {}
    half_a_layer = gzip.compress(half_an_archive()[: 1 << 18], 0)[:-1024]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            name = self.path.rpartition("/")[2]
            if self.path == "/v2/" or name in documents:
                self._send(200, documents.get(name, b"{}"))
            elif is_released.is_set() or "/pushed/" in self.path:
                self._send(404)
            elif "/manifests/" in self.path:
                manifest, config = missing_image()
                documents.update({digest_of(manifest): manifest, digest_of(config): config})
                self._send(200, manifest)
            else:
                self._send(200, half_a_layer, length=2 * len(half_an_archive()))
                is_released.wait()

        def do_POST(self) -> None:
            self._send(403 if is_released.is_set() else 202)

        def do_PUT(self) -> None:
            self.rfile.read1(1 << 16)
            is_released.wait()
            self._send(403)

        do_HEAD, do_PATCH = do_GET, do_PUT

        def _send(self, status: int, body: bytes = b"", *, length: int = 0) -> None:
            self.send_response(status)
            self.send_header("Content-Type", _MANIFEST_TYPE)
            self.send_header("Content-Length", str(length or len(body)))
            self.send_header("Location", "/v2/pushed/blobs/uploads/1")
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

        def handle(self) -> None:
            with suppress(ConnectionError):
                super().handle()

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", SLOW_REGISTRY_PORT), Handler) as server:
        is_listening.set()
        server.serve_forever()
