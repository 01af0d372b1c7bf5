"""Wait for a part of a lab to start, however slow the machine is.

As in pyswarmd, the timeout counts only the time in which the part's processes are idle. While one of them runs, or
waits for a CPU or the disk, the start makes progress.
"""

import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

from pyswarm.common.heartbeat_timing import STARTUP_SECONDS_MAX
from pyswarm.common.procfs import read_stat

IDLE_SECONDS = 60.0
_POLL_SECONDS = 0.05


def wait_for_start(find_problem: Callable[[], str], pids: Collection[int]) -> None:
    """Wait until `find_problem` returns "". Raises TimeoutError with its last answer.

    `pids` are the processes that do the work, with their descendants.
    """
    started = sampled = time.monotonic()
    idle_seconds = 0.0
    while problem := find_problem():
        if idle_seconds > IDLE_SECONDS:
            raise TimeoutError(f"no progress for {IDLE_SECONDS:g} s: {problem}")
        if sampled - started > STARTUP_SECONDS_MAX:
            raise TimeoutError(
                f"still busy after {STARTUP_SECONDS_MAX:g} s: {problem}\n"
                "The machine may lack CPU time or memory. Run the command again to wait longer."
            )

        time.sleep(_POLL_SECONDS)
        now = time.monotonic()
        if not any(map(_is_busy, pids)):
            idle_seconds += now - sampled
        sampled = now


def _is_busy(pid: int) -> bool:
    """Whether a thread of the process or of a descendant is runnable, or waits for the disk."""
    with suppress(FileNotFoundError, ProcessLookupError):  # it has exited
        for thread in Path(f"/proc/{pid}/task").iterdir():
            stat = read_stat(thread)
            if stat is not None and stat.state in "RD":
                return True
            if any(_is_busy(int(child)) for child in (thread / "children").read_text().split()):
                return True
    return False
