"""The record of what a manager's loops currently fail at, which alerts and metrics read.

The record is in memory and bounded. A failure ends when the same work succeeds, when its object is removed, or when it
has not recurred for `FORGET_SECONDS`, so a loop must retry failed work sooner than that. runner.py restarts loops.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from types import TracebackType
from typing import Final, NamedTuple

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import Internal, NotLeader, SwarmError, Unavailable, VersionTooOld

log = get_logger(__name__)

TRANSIENT_ERRORS: Final = (NotLeader, Unavailable, Conflict, VersionTooOld)
"""Quorum is missing, leadership is ending, another write came first, or a watch fell behind (`Overrun`)."""

RETRY_FAILED_SECONDS: Final = 10.0
"""How long an object that could not be handled waits for the next attempt, unless it changes."""

FORGET_SECONDS: Final = 90.0

OBJECTS_MAX: Final = 100
"""Failing objects recorded for one loop. Further ones are skipped just the same."""


class Work(NamedTuple):
    """What a loop does. Without a `kind` and an `id` it concerns no single object."""

    kind: Kind | None = None
    id: str = ""
    step: str = ""
    """Tells apart decisions that fail independently, so that the success of one does not end the failure of another."""


@dataclass(frozen=True)
class Failure:
    feature: str
    work: Work
    cause: str
    since: float
    """In seconds since the epoch."""
    repeated_at: float
    """On the monotonic clock."""


class FailureLog:
    """The failures of all loops that run on this manager."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self._loops: list[LoopFailures] = []

    def current(self, snapshot: Snapshot) -> list[Failure]:
        return [
            failure
            for loop in self._loops
            for failure in loop.recent()
            if failure.work.kind is None or snapshot.get(failure.work.kind, failure.work.id) is not None
        ]

    @contextmanager
    def of_loop(self, feature: str) -> Iterator["LoopFailures"]:
        """Include one loop's failures for as long as it is supervised."""
        failures = LoopFailures(feature, self)
        self._loops.append(failures)
        try:
            yield failures
        finally:
            self._loops.remove(failures)

    def report(self, feature: str, work: Work, error: BaseException) -> None:
        """Log a failure that is new or has a new cause. Call this while handling `error`."""
        fields = {name: value for name, value in work._asdict().items() if value}
        if isinstance(error, SwarmError) and not isinstance(error, Internal):
            log.warning("a feature failed; retrying", feature=feature, **fields, reason=error.message)
        else:
            log.exception("a feature failed; retrying", feature=feature, **fields)


class LoopFailures:
    """The failures of one loop. They outlast its restarts, and a planner may add to them from a thread."""

    def __init__(self, feature: str, failure_log: FailureLog) -> None:
        self.feature = feature
        self.log = failure_log
        self._failures: dict[Work, Failure] = {}

    def isolate(self, kind: Kind | None = None, id: str = "", *, step: str = "") -> "_Isolation":
        """Return a context manager that records and suppresses an error in the work on one object, or in one step.

        A conflict is suppressed too, because it concerns only this work. Other transient errors pass, for the runner.
        """
        return _Isolation(self, Work(kind, id, step))

    def record(self, work: Work, error: BaseException) -> None:
        """Call this while handling `error`."""
        self._failures = {failure.work: failure for failure in self.recent()}
        earlier, clock = self._failures.get(work), self.log.clock
        if earlier is None and work.kind is not None and len(self._failures) >= OBJECTS_MAX:
            return
        failure = Failure(self.feature, work, failure_cause(error), clock.now(), clock.monotonic())
        self._failures[work] = failure if earlier is None else replace(failure, since=earlier.since)
        if earlier is None or earlier.cause != failure.cause:
            self.log.report(self.feature, work, error)

    def clear(self, work: Work) -> None:
        self._failures.pop(work, None)

    def recent(self) -> list[Failure]:
        start = self.log.clock.monotonic() - FORGET_SECONDS
        return [failure for failure in list(self._failures.values()) if failure.repeated_at > start]


@dataclass
class _Isolation:
    failures: LoopFailures
    work: Work

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: BaseException | None, _traceback: TracebackType | None) -> bool:
        if error is None:
            self.failures.clear(self.work)
        elif isinstance(error, Conflict):
            log.debug("decision overtaken", kind=error.kind, id=error.id)
        elif isinstance(error, Exception) and not isinstance(error, TRANSIENT_ERRORS):
            self.failures.record(self.work, error)
        else:
            return False
        return True


def failure_cause(error: BaseException) -> str:
    """Omit the text of an unexpected exception, which may contain a secret."""
    if isinstance(error, BaseExceptionGroup):
        return failure_cause(error.exceptions[0])
    if isinstance(error, SwarmError):
        return error.message
    if isinstance(error, TimeoutError):
        return "timed out"
    return f"internal error ({type(error).__name__}); the manager's log has the traceback"
