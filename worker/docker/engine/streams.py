"""Decode the Engine's streamed responses, which arrive in arbitrary chunks: JSON lines, exec output, logs (pure)."""

import re
import struct
from typing import Final
from urllib.parse import unquote_plus

from pyswarm.common.docker_api.frames import FAILURE, STDERR, STDOUT
from pyswarm.common.docker_api.json_object import JsonObject, parse_json
from pyswarm.common.docker_api.times import parse_timestamp
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1.types_pb2 import LogLines
from pyswarm.worker.docker.engine.errors import ENGINE_LOG_REMEDY, MESSAGE_CHARACTERS_MAX, EngineFailure

MESSAGE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Far more than any frame or JSON line of an Engine."""
SPLIT_BYTES: Final = 16 * 1024
"""The Engine splits a longer log line into messages of this size."""

_HEADER: Final = struct.Struct(">BxxxI")
_TIMESTAMP: Final = re.compile(rb"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}(?:Z|[+-]\d\d:\d\d) ")


class JsonLines:
    """Decodes JSON lines, the format of events and of pull progress."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, chunk: bytes) -> list[JsonObject]:
        """Return the objects that this chunk completes. Raises EngineFailure."""
        self._buffer += chunk
        if b"\n" not in chunk:
            _check_size(len(self._buffer))
            return []
        *lines, self._buffer = self._buffer.split(b"\n")
        try:
            return [JsonObject(parse_json(bytes(line))) for line in lines if line.strip()]
        except InvalidArgument as error:
            raise _malformed(error.message) from error


class Demultiplexer:
    """Decodes the output of a container without a terminal (common/docker_api/frames.py)."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, chunk: bytes) -> list[tuple[int, bytes]]:
        """Return the stream and data of each frame that this chunk completes. Raises EngineFailure."""
        self._buffer += chunk
        frames, start = [], 0
        while len(self._buffer) - start >= _HEADER.size:
            stream, size = _HEADER.unpack_from(self._buffer, start)
            if stream > FAILURE:
                raise _malformed(f"a frame belongs to the unknown stream {stream}")
            _check_size(size)
            if (end := start + _HEADER.size + size) > len(self._buffer):
                break
            frames.append((stream, bytes(self._buffer[end - size : end])))
            start = end
        del self._buffer[:start]
        return frames


class LogDecoder:
    """Decodes a log that was requested with `timestamps` and `details`: each message is "TIME DETAILS DATA".

    Lines outside `since` and `until` are dropped; 0 means no bound.
    """

    def __init__(self, *, has_tty: bool, since: float = 0.0, until: float = 0.0) -> None:
        self._frames = None if has_tty else Demultiplexer()
        self._terminal = bytearray()
        self._since, self._until = since, until or float("inf")

    def feed(self, chunk: bytes) -> pb.LogRecord:
        """Return the lines that this chunk completes; an empty chunk ends the log. Raises EngineFailure."""
        record = pb.LogRecord()
        for stream, message in self._split_terminal(chunk) if self._frames is None else self._frames.feed(chunk):
            if stream == FAILURE or not _TIMESTAMP.match(message):
                reason = message[:MESSAGE_CHARACTERS_MAX].decode(errors="replace").strip()
                raise EngineFailure(f"Docker Engine failed to read the log: {reason}", remedy=ENGINE_LOG_REMEDY)
            time, _, rest = message.partition(b" ")
            details, _, data = rest.partition(b" ")
            try:
                timestamp = parse_timestamp(time.decode(), what="a log line's time")
            except InvalidArgument as error:
                raise _malformed(error.message) from error
            if not self._since <= timestamp <= self._until:
                continue
            if not record.pieces:
                record.details = unquote_plus(details.decode(errors="replace"))
            record.pieces.append(
                LogLines(
                    timestamp=timestamp,
                    stream="stderr" if stream == STDERR else "stdout",
                    data=data.removesuffix(b"\n"),
                    unfinished=not data.endswith(b"\n"),
                )
            )
        return record

    def _split_terminal(self, chunk: bytes) -> list[tuple[int, bytes]]:
        """Split terminal output, which has no frames. A message ends at a newline or at the next timestamp."""
        buffer = self._terminal
        buffer += chunk
        messages, start, newline = [], 0, -1
        while start < len(buffer):
            if newline < start:
                newline = buffer.find(b"\n", start)
                newline = len(buffer) if newline < 0 else newline
            if (next_time := _TIMESTAMP.search(buffer, start + SPLIT_BYTES, newline)) is not None:
                end = next_time.start()
            elif newline < len(buffer) or not chunk:
                end = newline + 1
            else:
                break
            messages.append((STDOUT, bytes(buffer[start:end])))
            start = end
        del buffer[:start]
        _check_size(len(buffer))
        return messages


def _check_size(size: int) -> None:
    if size > MESSAGE_BYTES_MAX:
        raise _malformed(f"a message is larger than {MESSAGE_BYTES_MAX} bytes")


def _malformed(reason: str) -> EngineFailure:
    return EngineFailure(f"Docker Engine sent a malformed stream: {reason}", remedy=ENGINE_LOG_REMEDY)
