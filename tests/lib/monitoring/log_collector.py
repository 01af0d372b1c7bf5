"""The collector of deploy/examples/loki, and a receiver in place of Loki, which no package registry has.

A lab cannot run the example's Dockerfile, so the image is made of the Debian packages that the Dockerfile names.
"""

import json
import re
import socket
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Lock, Thread
from typing import NamedTuple

from lib.vm.vm_image import Recipe, unpacked

from pyswarm.deploy.lab.images import Image, build_image, busybox_files

EXAMPLE = Path(__file__).parents[3] / "deploy/examples/loki"

_LIBRARIES = "usr/lib/x86_64-linux-gnu"
_CURL = f"{_LIBRARIES}/libcurl.so.4"
_MODULES = ("imdocker", "omhttp", "omprog", "lmnet", "lmregexp")


class Entry(NamedTuple):
    labels: frozenset[tuple[str, str]]
    nanoseconds: int
    line: str


class LokiReceiver(HTTPServer):
    """Serves the JSON form of `POST /loki/api/v1/push`, as Loki's HTTP API reference describes it."""

    def __init__(self, listener: socket.socket) -> None:
        super().__init__(listener.getsockname(), _PushHandler, bind_and_activate=False)
        self.socket.close()
        self.socket = listener
        self.server_activate()
        self.is_available = True
        self.unavailable_responses = 0
        self.invalid_requests: list[str] = []
        self._entries: Counter[Entry] = Counter()
        self._lock = Lock()

    def add(self, entries: list[Entry]) -> None:
        with self._lock:
            self._entries.update(entries)

    def received(self, **labels: str) -> Counter[Entry]:
        """Return how often each entry with these labels was pushed."""
        with self._lock:
            return Counter({entry: n for entry, n in self._entries.items() if entry.labels >= set(labels.items())})

    def query(self, **labels: str) -> list[str]:
        """Return the lines in order. Like Loki, leave out repetitions with the same labels, timestamp and text."""
        return [entry.line for entry in sorted(self.received(**labels), key=lambda entry: entry.nanoseconds)]


@contextmanager
def receiving(listener: socket.socket) -> Iterator[LokiReceiver]:
    with LokiReceiver(listener) as receiver:
        thread = Thread(target=receiver.serve_forever)
        thread.start()
        try:
            yield receiver
        finally:
            receiver.shutdown()
            thread.join()


def collector_files() -> tuple[Path, Path]:
    """Return the unpacked rsyslog and libcurl. The first call downloads them, before pytest hides mmdebstrap."""
    dockerfile = (EXAMPLE / "Dockerfile").read_text()
    (suite,) = re.findall(r"FROM debian:(\w+)", dockerfile)
    ((curl, curl_suite),) = re.findall(r"(libcurl\w+)/(\w+)", dockerfile)
    rsyslog = Recipe(suite, "amd64", packages=tuple(re.findall(r"rsyslog-\w+", dockerfile)))
    return unpacked(rsyslog), unpacked(Recipe(curl_suite, "amd64", packages=(curl,)))


def collector_image() -> Image:
    root, curl_root = collector_files()
    loader = root / _LIBRARIES / "ld-linux-x86-64.so.2"
    modules = (f"{_LIBRARIES}/rsyslog/{module}.so" for module in _MODULES)
    paths = ["usr/sbin/rsyslogd", *modules, f"{_LIBRARIES}/libgcc_s.so.1"]  # libc loads libgcc to end a thread
    programs = {path: root / path for path in paths} | {_CURL: curl_root / _CURL}
    sources = {"lib64/ld-linux-x86-64.so.2": loader}
    for program in programs.values():
        command = (loader, "--library-path", f"{root / _LIBRARIES}:{curl_root / _LIBRARIES}", "--list", program)
        listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        sources |= {f"{_LIBRARIES}/{name}": Path(file) for name, file in re.findall(r"\t(lib\S+) => (\S+)", listing)}
    sources |= programs
    files = busybox_files() | {path: source.read_bytes() for path, source in sources.items()}
    return build_image(files, {"Env": ["PATH=/usr/sbin:/bin"]}, compression_level=1)


class _PushHandler(BaseHTTPRequestHandler):
    server: LokiReceiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if not self.server.is_available:
            self.server.unavailable_responses += 1
            self.send_error(503)
            return
        try:
            assert (self.path, self.headers.get_content_type()) == ("/loki/api/v1/push", "application/json")
            self.server.add(list(_entries(body)))
        except (AssertionError, KeyError, TypeError, ValueError) as error:
            self.server.invalid_requests.append(f"{error!r} in {body[:2000]!r}")
            self.send_error(400)
        else:
            self.send_response(204)
            self.end_headers()

    def log_message(self, *_: object) -> None:
        """Keep the test's output for failures."""


def _entries(body: bytes) -> Iterator[Entry]:
    for stream in json.loads(body.decode(errors="replace"))["streams"]:
        # Loki treats a label with an empty value as absent.
        labels = {name: value for name, value in stream["stream"].items() if value != ""}
        assert labels
        assert all(re.fullmatch(r"[a-zA-Z_]\w*", name) and isinstance(value, str) for name, value in labels.items())
        for timestamp, line in stream["values"]:
            assert re.fullmatch(r"\d{19}", timestamp)
            assert isinstance(line, str)
            yield Entry(frozenset(labels.items()), int(timestamp), line)
