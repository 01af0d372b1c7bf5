"""Client for this node's pyswarmd socket: newline-delimited JSON (docs/contributing/internal-interfaces.md).

The CLI and the engine use `call_supervisor`, which raises errors for the user. Daemons use the rest, and continue
while pyswarmd is down.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.log import get_logger
from pyswarm.proto import errors
from pyswarm.proto.errors import Internal, SwarmError, Unavailable
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)

REPLY_BYTES_MAX = 1 << 20

TIMEOUT_SECONDS = 10.0

POLL_SECONDS = 1.0
"""How often to check whether pyswarmd has been restarted."""


async def call_supervisor(
    paths: NodePaths,
    request: Mapping[str, Any],
    *,
    timeout_seconds: float,
    on_progress: Callable[[str], None] = lambda _: None,
) -> dict[str, Any]:
    """Return pyswarmd's successful reply. Each progress message resets the timeout.

    Raises the SwarmError that pyswarmd replies with, Unavailable if it does not reply, and PermissionError.
    """
    try:
        reply = await request_supervisor(
            paths.supervisor_socket, request, seconds=timeout_seconds, on_progress=on_progress
        )
    except TimeoutError as error:
        raise Unavailable(
            f"pyswarmd has not finished `{request['op']}` within {timeout_seconds:g} seconds",
            remedy=f"See {paths.logs}/ for what it is waiting for.",
        ) from error
    except PermissionError:
        raise
    except OSError as error:
        raise supervisor_not_running(paths) from error
    except json.JSONDecodeError as error:
        raise Internal(f"pyswarmd answered {error.doc[:80]!r}, which is not JSON") from error
    if reply is None:
        raise Unavailable("pyswarmd closed the connection without an answer", remedy="See its log, then try again.")
    if not reply["ok"]:
        raise _error_from_reply(reply)
    return reply


def supervisor_not_running(paths: NodePaths) -> Unavailable:
    return Unavailable(
        f"pyswarmd does not answer at {paths.supervisor_socket}",
        remedy="Start it: `systemctl start pyswarmd`, or `pyswarm init` or `pyswarm join`, which start it themselves.",
    )


def _error_from_reply(reply: Mapping[str, Any]) -> SwarmError:
    classes = {cls.code: cls for cls in vars(errors).values() if isinstance(cls, type) and issubclass(cls, SwarmError)}
    cls = classes.get(reply.get("code", ""), Internal)
    error = cls(str(reply.get("message", "pyswarmd refused")), remedy=reply.get("remedy"))
    error.reason = reply.get("reason", "")
    return error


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


async def request_supervisor(
    socket: Path, request: Mapping[str, Any], *, seconds: float, on_progress: Callable[[str], None] | None = None
) -> dict[str, Any] | None:
    """Send a request and return the final reply, if any. Raises OSError, TimeoutError and json.JSONDecodeError.

    With `on_progress`, each progress message resets the timeout: pyswarmd decides how long an operation may take.
    """
    async with time_limit(seconds) as timeout:
        reader, writer = await asyncio.open_unix_connection(str(socket), limit=REPLY_BYTES_MAX)
        try:
            writer.write(json.dumps(request).encode() + b"\n")
            await writer.drain()
            while line := await reader.readline():
                message: dict[str, Any] = json.loads(line.decode(errors="replace"))
                if "ok" in message:
                    return message
                if on_progress and "progress" in message:
                    timeout.reschedule(asyncio.get_running_loop().time() + seconds)
                    on_progress(str(message["progress"]))
        finally:
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()
    return None
