"""A wall clock that jumps only when monitor.py tells it to."""

from pyswarm.common.clock import Clock, wall_offset
from pyswarm.manager.clock.agreement import TOLERANCE_SECONDS


class ClusterClock:
    """Implements `Clock`. Follows the system clock, and continues on the monotonic clock if that jumps.

    The jump is noticed in the very call that would have returned the wrong time, so no decision ever sees it.
    """

    def __init__(self, system: Clock) -> None:
        self.system = system
        self.offset = wall_offset(system)
        """Cluster time minus monotonic time."""

    def now(self) -> float:
        wall, monotonic = self.system.now(), self.system.monotonic()
        if abs(wall - monotonic - self.offset) > TOLERANCE_SECONDS:
            return monotonic + self.offset
        self.offset = wall - monotonic
        return wall

    def monotonic(self) -> float:
        return self.system.monotonic()
