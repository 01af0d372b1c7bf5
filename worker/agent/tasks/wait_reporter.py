"""Report what a task is waiting for, at a limited rate. `rules/tasks/task_waits.py` interprets the reports.

Every report is a Raft write, and thousands of nodes may pull at once. A short wait is therefore never reported, and a
long one is reported less and less often. The intervals also grow with the number of waiting tasks on the node.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from pyswarm.common.rules.tasks.task_waits import PHASES, pulled_bytes, report_interval_seconds
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.reasons import StateReason, Why, as_wait, known_reason

FIRST_REPORT_SECONDS: Final = 1.0
TASKS_AT_FULL_RATE: Final = 8
INTERVAL_SECONDS_MAX: Final = 60.0

WaitReason = Why | Callable[[], Why]
"""A reason, or a function that is called for each report if the reason changes, as a pull's byte count does."""


class WaitReporter:
    """One per task. `waiting` is shared by all tasks of the node; `report` replaces the reason of the task's status."""

    def __init__(
        self, waiting: set["WaitReporter"], status: Callable[[], TaskStatus], report: Callable[[StateReason], None]
    ) -> None:
        self._waiting = waiting
        self._status = status
        self._report = report
        self._reason: WaitReason = ""
        self._timer: asyncio.TimerHandle | None = None
        self._started_at = 0.0
        self._peak_bytes: dict[tuple[str, str], int] = {}
        """By image and size of the download, which shrinks when a failed attempt has completed a layer."""

    def begin(self, reason: WaitReason) -> None:
        """Record what the task is now waiting for. Repeating the current reason changes nothing."""
        if reason == self._reason:
            return
        self.end()
        self._reason = reason
        self._started_at = asyncio.get_running_loop().time()
        self._waiting.add(self)
        self._schedule(self._started_at, FIRST_REPORT_SECONDS)

    def end(self) -> None:
        self._reason = ""
        self._waiting.discard(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self, since: float, interval_seconds: float) -> None:
        due_at = self._due_at(since, interval_seconds)
        self._timer = asyncio.get_running_loop().call_at(due_at, self._on_timer, since, interval_seconds, due_at)

    def _due_at(self, since: float, interval_seconds: float) -> float:
        return since + min(INTERVAL_SECONDS_MAX, interval_seconds * max(1.0, len(self._waiting) / TASKS_AT_FULL_RATE))

    def _on_timer(self, since: float, interval_seconds: float, due_at: float) -> None:
        if self._due_at(since, interval_seconds) > due_at:
            self._schedule(since, interval_seconds)  # more tasks are waiting by now
            return
        status = self._status()
        if status.state in PHASES:
            reason = as_wait(self._reason() if callable(self._reason) else self._reason)
            download = reason.args.get("image", ""), reason.args.get("total", "")
            peak_bytes = self._peak_bytes.get(download, 0)
            if _is_worth_reporting(reason, status, peak_bytes):
                self._report(reason)
            self._peak_bytes[download] = max(peak_bytes, pulled_bytes(reason))
        now = asyncio.get_running_loop().time()
        self._schedule(now, report_interval_seconds(now - self._started_at))


def _is_worth_reporting(reason: StateReason, status: TaskStatus, peak_bytes: int) -> bool:
    """An error stays until a retry gets further than any attempt before it: retrying alone is not progress."""
    if not status.err:
        return reason != known_reason(status.reason)
    return pulled_bytes(reason) > peak_bytes
