"""A wall clock that jumps only when member/clock_monitor.py tells it to."""

from pyswarm.common.clock import Clock, wall_offset
from pyswarm.manager.core.clock.agreement import TOLERANCE_SECONDS


class ClusterClock:
    """Implements `Clock`. Follows the system clock, but switches to the monotonic clock if the system clock jumps.

    Each call checks for a jump before it returns, so no decision is ever based on the wrong time.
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
