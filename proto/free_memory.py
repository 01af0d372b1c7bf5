"""Return freed heap memory to the kernel (malloc_trim) when a daemon becomes idle.

The C library retains free memory between live allocations, and daemons configure it to retain 4 MiB more, because
faulting in a new page costs more than filling it. That pays off under load, but leaves 3 to 4 MiB unused in each idle
daemon.
"""

import asyncio
import time
from collections.abc import Callable

LOOK_SECONDS = 2.0

WORK_SECONDS = 0.02
"""CPU time. Less than this between two checks is idle; this much since the last trim may have left free memory."""


async def give_back_at_rest(trim_heap: Callable[[], None]) -> None:
    """Run until cancelled. `trim_heap` is malloc_trim(3), from the daemon's libc wrapper."""
    rest = Rest(trim_heap)
    while True:
        await asyncio.sleep(LOOK_SECONDS)
        rest.look(time.process_time())


class Rest:
    """Calls `trim` when the process becomes idle after work."""

    def __init__(self, give_back: Callable[[], object]) -> None:
        self._give_back = give_back
        self._at_look = self._at_giving = 0.0

    def look(self, used_seconds: float) -> None:
        """`used_seconds` is the process's total CPU time."""
        if used_seconds - self._at_look < WORK_SECONDS <= used_seconds - self._at_giving:
            self._give_back()
            self._at_giving = used_seconds
        self._at_look = used_seconds
