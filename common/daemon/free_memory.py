"""Return freed heap memory to the kernel (malloc_trim) when a daemon becomes idle.

The C library retains free memory between live allocations, and daemons configure it to retain 4 MiB more, because
faulting in a new page costs more than filling it. That pays off under load, but leaves 3 to 4 MiB unused in each idle
daemon.
"""

import asyncio
import ctypes
import time
from collections.abc import Callable

CHECK_SECONDS = 2.0

WORK_SECONDS = 0.05
"""The heap is trimmed if the process used this much CPU time since the last trim, but less since the last check.
It must exceed what an idle manager uses between two checks.
"""


def trim_heap() -> None:
    """Return freed heap memory to the kernel. musl has no such call, and needs none."""
    if (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        trim(ctypes.c_size_t(0))


async def trim_heap_when_idle(trim: Callable[[], None] = trim_heap) -> None:
    """Run until cancelled."""
    trimmer = IdleTrimmer(trim)
    while True:
        await asyncio.sleep(CHECK_SECONDS)
        trimmer.check(time.process_time())


class IdleTrimmer:
    """Calls `trim` when the process becomes idle after work."""

    def __init__(self, trim: Callable[[], object]) -> None:
        self._trim = trim
        self._cpu_at_check = self._cpu_at_trim = 0.0

    def check(self, used_seconds: float) -> None:
        """`used_seconds` is the process's total CPU time."""
        if used_seconds - self._cpu_at_check < WORK_SECONDS <= used_seconds - self._cpu_at_trim:
            self._trim()
            self._cpu_at_trim = used_seconds
        self._cpu_at_check = used_seconds
