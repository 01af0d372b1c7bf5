"""pyswarmd's timeout for a daemon to come up, and the progress messages that it sends meanwhile.

A slow or throttled machine can take minutes to start a daemon. The timeout therefore counts only the time in
which all daemons are idle, which means that they are waiting for something such as a manager behind a firewall.
"""

import asyncio
from collections.abc import Awaitable, Callable

from pyswarm.common.heartbeat_timing import FIRST_SESSION_SECONDS, STARTUP_SECONDS_MAX

POLL_SECONDS = 0.25

REMINDER_SECONDS = 15.0
"""How often progress is repeated: well below the time after which the CLI gives up on a silent pyswarmd."""


async def until_idle_timeout(is_busy: Callable[[], bool]) -> float:
    """Return the elapsed seconds once the idle timeout or the overall limit is reached."""
    now = asyncio.get_running_loop().time
    started, idle_seconds = now(), 0.0
    while idle_seconds < FIRST_SESSION_SECONDS and now() - started < STARTUP_SECONDS_MAX:
        await asyncio.sleep(POLL_SECONDS)
        # Count polls, not clock time: if this process is starved of CPU, so are the daemons.
        idle_seconds += 0.0 if is_busy() else POLL_SECONDS
    return now() - started


class Progress:
    """Forwards an operation's progress messages, and repeats the last one periodically."""

    def __init__(self, send: Callable[[str], Awaitable[None]], problem: Callable[[], str]) -> None:
        self._send, self._problem = send, problem
        self._step = "waiting for this node's other operations"

    async def report(self, step: str) -> None:
        self._step = step
        await self._send(step)

    async def remind(self) -> None:
        """Repeat the last progress message periodically, until cancelled."""
        now = asyncio.get_running_loop().time
        started = now()
        while True:
            await asyncio.sleep(REMINDER_SECONDS)
            problem = self._problem()
            await self._send(f"still {self._step} ({now() - started:.0f} s){': ' if problem else ''}{problem}")
