"""Log failed TLS handshakes, with peer and reason, by capturing gRPC core's output.

A failed handshake never becomes a call, so no interceptor sees it. The core only writes to standard error, and names
the peer only when tracing. The manager therefore has the core trace handshakes into a pipe, which a dedicated thread
reads. The core's other output is passed on to the real standard error. Tracing cannot be changed once gRPC is imported,
so daemons that share a preloaded gRPC with the manager capture its output too.

Python's own output goes there directly, including a fatal error's traceback. What the core writes just as it aborts the
process may be lost with the pipe.
"""

import atexit
import contextlib
import faulthandler
import fcntl
import os
import sys
import threading
import time
from typing import TextIO

from pyswarm.common.log import get_logger
from pyswarm.common.rpc.core_lines import TRACER, CoreLogParser, HandshakeFailure
from pyswarm.common.rpc.tls_reasons import HUNG_UP

log = get_logger(__name__)

PIPE_BYTES = 1024 * 1024
LINES_PER_SECOND_MAX = 20
"""A rate limit, so that an outsider cannot fill the disk. Further failures in that second are only counted."""


class HandshakeFailureLog:
    """Logs handshake failures, with a limit per second."""

    def __init__(self) -> None:
        self._second = 0
        self._logged = 0
        self._unlogged = 0

    def add(self, failure: HandshakeFailure, *, now: float) -> None:
        if int(now) != self._second:
            if self._unlogged:
                log.warning("more handshakes were refused", count=self._unlogged)
            self._second, self._logged, self._unlogged = int(now), 0, 0
        if self._logged >= LINES_PER_SECOND_MAX:
            self._unlogged += 1
            return
        self._logged += 1
        if not failure.is_server:
            # Our own call failed, and its caller gets the reason.
            log.debug("handshake failed", peer=failure.peer, reason=failure.reason.text, detail=failure.detail)
        elif failure.reason is HUNG_UP:
            log.info("handshake abandoned", peer=failure.peer, reason=failure.reason.text)
        else:
            log.warning("handshake refused", peer=failure.peer, reason=failure.reason.text, detail=failure.detail)


def install() -> None:
    """Trace handshakes and capture the core's output for the rest of the process. Call it once."""
    enable_tracing()
    capture_if_tracing()


def enable_tracing() -> None:
    """Call it before gRPC is imported. It only changes the environment, so the process may still fork."""
    if _is_tracing():
        return
    if "grpc" in sys.modules:
        raise RuntimeError("gRPC reads its settings when it is imported: call core_log.install() first")
    os.environ["GRPC_TRACE"] = ",".join(filter(None, (os.environ.get("GRPC_TRACE"), TRACER)))
    # A lower verbosity would hide the failed handshakes.
    os.environ.pop("GRPC_VERBOSITY", None)


def capture_if_tracing() -> None:
    """Capture the core's output for the rest of the process, if `enable_tracing` was called. Call it once."""
    if not _is_tracing():
        return
    stderr = os.fdopen(os.dup(2), "w", buffering=1, errors="backslashreplace")
    read_end, write_end = os.pipe()
    with contextlib.suppress(PermissionError):
        fcntl.fcntl(write_end, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    # Drop lines when the pipe is full. Blocking could deadlock: the core may hold locks that our reader needs.
    os.set_blocking(write_end, False)
    sys.stderr.flush()
    os.dup2(write_end, 2)
    os.close(write_end)
    sys.stderr = stderr
    faulthandler.enable(stderr)
    reader = threading.Thread(target=_read, args=(read_end, stderr), name="core-log", daemon=True)
    reader.start()
    atexit.register(_restore, stderr, reader)


def _is_tracing() -> bool:
    """False again after an exec, because importing `pyswarm.proto` sets the verbosity."""
    return TRACER in os.environ.get("GRPC_TRACE", "").split(",") and "GRPC_VERBOSITY" not in os.environ


def _restore(stderr: TextIO, reader: threading.Thread) -> None:
    """Restore standard error. That closes the pipe's last writer, which ends the reader."""
    os.dup2(stderr.fileno(), 2)
    reader.join(timeout=1.0)


def _read(read_end: int, stderr: TextIO) -> None:
    parser, failures = CoreLogParser(), HandshakeFailureLog()
    while chunk := os.read(read_end, 65536):
        for item in parser.feed(chunk.decode(errors="replace")):
            if isinstance(item, HandshakeFailure):
                failures.add(item, now=time.monotonic())
            else:
                stderr.write(item)
    for rest in parser.finish():
        stderr.write(str(rest))
    os.close(read_end)
