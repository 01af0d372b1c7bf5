"""Convert build progress and errors to BuildKit's status messages and error details (pure)."""

import hashlib
import re
from typing import Final

import msgspec

from pyswarm.common.printable import escape_line, escape_message, escape_text
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

_Update = pb.BuildProgress
_UNKNOWN: Final = 2
"""gRPC's UNKNOWN status. Clients have their own messages or handling for most other codes."""
_LINE_AND_COLUMN: Final = re.compile(r"([0-9]{1,9}):[0-9]{1,9}: ")
_SOURCE_TYPE_URL: Final = "github.com/moby/buildkit/errdefs.Source+json"
_SOURCE_BYTES_MAX: Final = 256 * 1024
_MESSAGE_CHARACTERS_MAX: Final = 8000


def timestamp(seconds: float) -> buildkit.Timestamp:
    return buildkit.Timestamp(seconds=int(seconds), nanos=int(seconds % 1 * 1e9))


class Vertexes:
    """Tracks a build's steps as BuildKit vertexes.

    `build` makes their digests differ from those of other builds in the same display. This server's own steps have
    numbers below 1.
    """

    def __init__(self, build: str) -> None:
        self._build = build
        self._open: dict[int, buildkit.Vertex] = {}
        self._first_digest = ""

    def update(self, update: pb.BuildProgress) -> buildkit.StatusResponse | None:
        at = timestamp(update.at)
        if update.kind == _Update.BEGUN and update.name:
            digest = hashlib.sha256(f"{self._build} {update.step}".encode()).hexdigest()
            self._open[update.step] = buildkit.Vertex(
                digest=f"sha256:{digest}", name=escape_line(update.name), started=at
            )
            self._first_digest = self._first_digest or self._open[update.step].digest
        if (vertex := self._open.get(update.step)) is None:
            return None
        if update.kind == _Update.OUTPUT:
            entry = buildkit.VertexLog(vertex=vertex.digest, timestamp=at, stream=1 + update.is_stderr, msg=update.data)
            return buildkit.StatusResponse(logs=[entry])
        if update.kind == _Update.STATUS:
            # Clients append " done" themselves.
            text = update.text.removesuffix(" done")
            return buildkit.StatusResponse(
                statuses=[buildkit.VertexStatus(ID=text, vertex=vertex.digest, timestamp=at, started=at, completed=at)]
            )
        if update.kind != _Update.BEGUN:
            del self._open[update.step]
            vertex.completed.CopyFrom(at)
            vertex.cached = update.kind == _Update.CACHED
            vertex.error = escape_message(update.text) if update.kind == _Update.FAILED else ""
        return buildkit.StatusResponse(vertexes=[vertex])

    def warning(self, text: str) -> buildkit.StatusResponse:
        """Clients show only warnings that belong to a vertex."""
        return buildkit.StatusResponse(
            warnings=[buildkit.VertexWarning(vertex=self._first_digest, level=1, short=text.encode())]
        )

    def cancel_all(self, now: float) -> buildkit.StatusResponse:
        """End the running vertexes. Clients display exactly this error text as CANCELED."""
        vertexes, self._open = self._open.values(), {}
        for vertex in vertexes:
            vertex.completed.CopyFrom(timestamp(now))
            vertex.error = "context canceled"
        return buildkit.StatusResponse(vertexes=vertexes)


def status_of_error(error: SwarmError, name: str = "", text: bytes = b"") -> buildkit.Status:
    """Convert an error. If it points at a line of the Dockerfile `name`, attach `text` for the client's excerpt."""
    message, details = error.message, []
    location = _LINE_AND_COLUMN.match(message, len(name) + 1) if message.startswith(f"{name}:") else None
    lines = text.split(b"\n") if len(text) <= _SOURCE_BYTES_MAX else []
    if location and text and 0 < (first := int(location[1])) <= len(lines):
        last = first
        while last < len(lines) and lines[last - 1].rstrip().endswith(b"\\"):
            last += 1
        source = {
            "info": {"filename": name, "data": text, "language": "Dockerfile"},
            "ranges": [{"start": {"line": first}, "end": {"line": last}}],
        }
        details.append(buildkit.Any(type_url=_SOURCE_TYPE_URL, value=msgspec.json.encode(source)))
        # Drop the quoted source line and the caret under it.
        message = message[location.end() :].rsplit("\n", 2)[0]
    message = message[:_MESSAGE_CHARACTERS_MAX]
    return buildkit.Status(code=_UNKNOWN, message=escape_text(f"{message}\n{error.remedy}".rstrip()), details=details)
