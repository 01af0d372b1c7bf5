"""Client for this node's pyswarmd socket: one JSON line as request, one as response (docs/reference/seams.md)."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from pyswarm.common.log import get_logger

log = get_logger(__name__)

TIMEOUT_SECONDS = 10.0

POLL_SECONDS = 1.0
"""How often to check whether pyswarmd has been restarted."""


async def notify_each_supervisor(socket: Path, notify: Callable[[], Awaitable[bool]]) -> None:
    """Call `notify` once for each new pyswarmd process, to resend state that pyswarmd holds only in memory.

    The call is retried until it returns True. Runs until cancelled.
    """
    notified: tuple[int, int] | None = None
    while True:
        # Read before notifying: if pyswarmd restarts meanwhile, the new process is notified next.
        current = _identity(socket)
        if current not in (None, notified) and await notify():
            notified = current
        await asyncio.sleep(POLL_SECONDS)


def _identity(socket: Path) -> tuple[int, int] | None:
    """Return a value that identifies this process's socket file, or None if there is none."""
    try:
        stat = socket.stat()
    except FileNotFoundError:
        return None
    # The inode number alone may be reused for the next file.
    return stat.st_ino, stat.st_ctime_ns


async def notify_supervisor(
    socket: Path, request: dict[str, Any], *, seconds: float = TIMEOUT_SECONDS
) -> dict[str, Any] | None:
    """Send a request and return the final answer; None (and a warning) when pyswarmd does not answer in time."""
    try:
        return await request_supervisor(socket, request, seconds=seconds)
    except (OSError, TimeoutError, json.JSONDecodeError) as error:
        log.warning("pyswarmd does not answer", op=request.get("op"), reason=str(error))
    return None


async def request_supervisor(socket: Path, request: dict[str, Any], *, seconds: float) -> dict[str, Any] | None:
    """Send a request and return the final answer, if any. Raises OSError, TimeoutError and json.JSONDecodeError."""
    async with asyncio.timeout(seconds):
        reader, writer = await asyncio.open_unix_connection(str(socket))
        try:
            writer.write(json.dumps(request).encode() + b"\n")
            await writer.drain()
            while line := await reader.readline():
                response: dict[str, Any] = json.loads(line)
                if "ok" in response:
                    return response
        finally:
            writer.close()
    return None
