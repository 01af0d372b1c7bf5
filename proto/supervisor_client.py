"""Tell this node's pyswarmd something: one JSON line there, one back (docs/reference/seams.md)."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from pyswarm.proto.log import get_logger

log = get_logger(__name__)

ANSWER_SECONDS = 10.0

LOOK_SECONDS = 1.0
"""How often it is looked whether another pyswarmd has taken the place of the one before."""


async def tell_each_supervisor(socket: Path, tell: Callable[[], Awaitable[bool]]) -> None:
    """Have `tell` say to every pyswarmd of this node, one after the other, what it keeps in its memory alone.

    It is asked again until it returns that it was heard. Runs until cancelled.
    """
    told: tuple[int, int] | None = None
    while True:
        # Looked at before it is told: if another one takes its place meanwhile, that one is told next.
        present = _identity(socket)
        if present not in (None, told) and await tell():
            told = present
        await asyncio.sleep(LOOK_SECONDS)


def _identity(socket: Path) -> tuple[int, int] | None:
    """Return what tells the socket of one process from that of the next, or None while there is none."""
    try:
        found = socket.stat()
    except FileNotFoundError:
        return None
    # The number alone may be given to the next file.
    return found.st_ino, found.st_ctime_ns


async def tell_supervisor(
    socket: Path, request: dict[str, Any], *, seconds: float = ANSWER_SECONDS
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
                answer: dict[str, Any] = json.loads(line)
                if "ok" in answer:
                    return answer
        finally:
            writer.close()
    return None
