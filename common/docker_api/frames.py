"""Docker's multiplexed stream format (stdcopy), used without a TTY: each chunk has a header with stream and length."""

import struct
from collections.abc import Collection, Iterator
from functools import lru_cache, partial
from io import BytesIO
from operator import add
from typing import Final
from urllib.parse import quote_plus

from pyswarm.common.docker_api.times import rfc3339
from pyswarm.proto.v1 import runtime_pb2 as pb

STDOUT: Final = 1
STDERR: Final = 2
FAILURE: Final = 3
"""The stream whose frames clients raise as errors."""

_HEADER: Final = struct.Struct(">BxxxI")


def frame(stream: int, data: bytes) -> bytes:
    return _HEADER.pack(stream, len(data)) + data


def line_frames(stream: int, data: bytes) -> Iterator[bytes]:
    """Return a frame for each line. There is no Python-level loop, because a log has millions."""
    lines = BytesIO(data).readlines()
    return map(add, map(_LINE_HEADER[stream], map(len, lines)), lines)


def log_parts(
    record: pb.LogRecord,
    streams: Collection[int],
    *,
    framed: bool,
    timestamps: bool = False,
    details: bool = False,
    by_lines: bool = True,
) -> list[bytes]:
    """Encode the chunks of a log record that belong to these streams.

    With `by_lines`, each line gets its own frame and part: Portainer cuts eight bytes off every line, and log
    collectors treat a frame or an HTTP chunk as a line.
    """
    details_prefix = _details(record.details) if details else b""
    parts: list[bytes] = []
    for chunk in record.pieces:
        stream = STDERR if chunk.stream == "stderr" else STDOUT
        if stream not in streams:
            continue
        data = chunk.data
        if prefix := (f"{rfc3339(chunk.timestamp)} ".encode() if timestamps else b"") + details_prefix:
            data = prefix + data.replace(b"\n", b"\n" + prefix)
        end = b"" if chunk.unfinished else b"\n"
        if by_lines:
            parts += line_frames(stream, data + end) if framed else BytesIO(data + end)
        else:
            parts.append(frame(stream, data + end) if framed else data + end)
    return parts


_LINE_HEADER: Final = {stream: lru_cache(1024)(partial(_HEADER.pack, stream)) for stream in (STDOUT, STDERR)}


def _details(details: str) -> bytes:
    return f"{quote_plus(details, safe='=,')} ".encode()
