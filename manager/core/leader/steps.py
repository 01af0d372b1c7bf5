"""What the leader's loops share besides the runner: committing a decision, and how long this manager has led."""

from collections.abc import Callable

from pyswarm.common.clock import Clock, JumpDetector
from pyswarm.common.log import get_logger
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.writer import Writer

log = get_logger(__name__)


async def commit(writer: Writer, decide: Callable[[Snapshot], Plan], *, subject: str) -> Plan:
    """Decide on the current snapshot, write the plan and log it. Raises what `Writer.update` raises."""
    _, plan = await writer.update(decide)
    log_decision(plan, subject=subject)
    return plan


def log_decision(plan: Plan, *, subject: str) -> None:
    if plan.changes:
        log.info("decided", subject=subject, changes=len(plan.changes), why=plan.why[:300])


class Tenure:
    """Since when this leader can trust stored times to show how long something has lasted. Create one per term."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._jumps = JumpDetector(clock)
        self._started_at = clock.monotonic()

    def since(self) -> float:
        """Return the start of the term, or the last jump of the clock, in seconds since the epoch."""
        if self._jumps.has_jumped():
            self._started_at = self._clock.monotonic()
        # Counted back from now: a clock that is set forward must not make this leader seem older than it is.
        return self._clock.now() - (self._clock.monotonic() - self._started_at)
