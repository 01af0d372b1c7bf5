"""A counter that a daemon's event loop increments every second, so that pyswarmd can see that the loop runs.

The counter lives in a memfd, which pyswarmd opens through /proc/PID/fd. It needs no disk space, cannot be deleted, ends
with its process, and is still there for the next pyswarmd. Standard library only.
"""

import asyncio
import faulthandler
import os
import signal
from contextlib import suppress
from typing import Final

from pyswarm.common import libc

INTERVAL_SECONDS: Final = 1.0

DUMP_STACKS_SIGNAL: Final = signal.SIGRTMIN
"""Makes a daemon that has a heartbeat write the stack of every thread to its log, even while its loop is blocked."""

_NAME: Final = "pyswarm-heartbeat"
_COUNTER_BYTES: Final = 8
_DESCRIPTORS_SEARCHED: Final = 64
"""How many file descriptors to search. The memfd has a low number, because the daemon creates it first."""


def start_heartbeat() -> None:
    """Increment the counter from the running event loop for as long as it runs. Call it first in a daemon's loop."""
    loop = asyncio.get_running_loop()
    faulthandler.register(DUMP_STACKS_SIGNAL)
    descriptor = libc.memfd_create(_NAME)

    def beat(count: int) -> None:
        loop.call_later(INTERVAL_SECONDS, beat, count + 1)
        os.pwrite(descriptor, count.to_bytes(_COUNTER_BYTES), 0)

    beat(1)


def find_heartbeat(pid: int) -> str | None:
    """Return the path of a process's counter, or None if its loop has not started or its release has no heartbeat."""
    for number in range(_DESCRIPTORS_SEARCHED):
        path = f"/proc/{pid}/fd/{number}"
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            if os.readlink(path).startswith(f"/memfd:{_NAME}"):
                return path
    return None


def read_heartbeat(path: str) -> int | None:
    """Return the counter at a path from `find_heartbeat`, or None if the process is exiting."""
    try:
        with open(path, "rb", buffering=0) as counter:
            return int.from_bytes(counter.read(_COUNTER_BYTES))
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return None
