"""Convert build progress and errors to BuildKit's status messages and error details (pure)."""

import hashlib
import re
from typing import Final

import msgspec

from pyswarm.common.printable import escape_line, escape_message, escape_text
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as kit

_Update = pb.BuildNews
_UNKNOWN: Final = 2
"""gRPC's UNKNOWN status. Clients have their own messages or handling for most other codes."""
_LINE_AND_COLUMN: Final = re.compile(r"([0-9]{1,9}):[0-9]{1,9}: ")
_SOURCE_TYPE_URL: Final = "github.com/moby/buildkit/errdefs.Source+json"
_SHOWN_BYTES_MAX: Final = 256 * 1024
_MESSAGE_CHARACTERS_MAX: Final = 8000


def timestamp(seconds: float) -> kit.Moment:
    return kit.Moment(seconds=int(seconds), nanos=int(seconds % 1 * 1e9))


class Vertexes:
    """Tracks a build's steps as BuildKit vertexes.

    `build` makes their digests differ from those of other builds in the same display. The engine's own steps have
    numbers below 1.
    """

    def __init__(self, build: str) -> None:
        self._build = build
        self._open: dict[int, kit.Step] = {}
        self._first = ""

    def update(self, news: pb.BuildNews) -> kit.Progress | None:
        at = timestamp(news.at)
        if news.kind == _Update.BEGUN and news.name:
            digest = hashlib.sha256(f"{self._build} {news.step}".encode()).hexdigest()
            self._open[news.step] = kit.Step(id=f"sha256:{digest}", name=escape_line(news.name), begun=at)
            self._first = self._first or self._open[news.step].id
        if (step := self._open.get(news.step)) is None:
            return None
        if news.kind == _Update.OUTPUT:
            return kit.Progress(outputs=[kit.Output(step=step.id, at=at, stream=1 + news.is_stderr, data=news.data)])
        if news.kind == _Update.STATUS:
            # Clients append " done" themselves.
            text = news.text.removesuffix(" done")
            return kit.Progress(notes=[kit.Note(text=text, step=step.id, at=at, begun=at, ended=at)])
        if news.kind != _Update.BEGUN:
            del self._open[news.step]
            step.ended.CopyFrom(at)
            step.is_cached = news.kind == _Update.CACHED
            step.error = escape_message(news.text) if news.kind == _Update.FAILED else ""
        return kit.Progress(steps=[step])

    def warning(self, text: str) -> kit.Progress:
        """Clients show only warnings that belong to a vertex."""
        return kit.Progress(cautions=[kit.Caution(step=self._first, level=1, text=text.encode())])

    def cancel_all(self, now: float) -> kit.Progress:
        """End the running vertexes. Clients display exactly this error text as CANCELED."""
        steps, self._open = self._open.values(), {}
        for step in steps:
            step.ended.CopyFrom(timestamp(now))
            step.error = "context canceled"
        return kit.Progress(steps=steps)


def failure_of(error: SwarmError, name: str = "", text: bytes = b"") -> kit.Failure:
    """Convert an error. One at a line of the Dockerfile `name` includes its `text`, so clients can print an excerpt."""
    message, details = error.message, []
    location = _LINE_AND_COLUMN.match(message, len(name) + 1) if message.startswith(f"{name}:") else None
    lines = text.split(b"\n") if len(text) <= _SHOWN_BYTES_MAX else []
    if location and text and 0 < (first := int(location[1])) <= len(lines):
        last = first
        while last < len(lines) and lines[last - 1].rstrip().endswith(b"\\"):
            last += 1
        source = {
            "info": {"filename": name, "data": text, "language": "Dockerfile"},
            "ranges": [{"start": {"line": first}, "end": {"line": last}}],
        }
        details.append(kit.Detail(type_url=_SOURCE_TYPE_URL, value=msgspec.json.encode(source)))
        # Without the line and the caret under it.
        message = message[location.end() :].rsplit("\n", 2)[0]
    message = message[:_MESSAGE_CHARACTERS_MAX]
    return kit.Failure(code=_UNKNOWN, message=escape_text(f"{message}\n{error.remedy}".rstrip()), details=details)
