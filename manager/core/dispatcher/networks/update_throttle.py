"""Rate limit for messages that carry only network updates, across all sessions (pure: the caller passes the time).

While a large cluster fills up, all nodes have network updates all the time, and a message costs the leader about the
same however small it is. A session that waits sends more in one message. Updates that a task's stop waits for have
their own limit (serving/network_watch.py), and pending updates go out with any other message that is sent meanwhile.
"""

from typing import Final

UPDATES_PER_SECOND_MAX: Final = 400
"""The limit for all sessions together. It costs a seventh of a CPU, and is enough for more than ten changes a second on
networks of fifty nodes.
"""

UPDATE_BURST: Final = 5_000
"""Messages sent without delay after an idle period, so that one change reaches a large cluster unthrottled."""


class UpdateThrottle:
    """Hands out send slots at a fixed rate. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._last_slot = float("-inf")

    def reserve_slot(self, *, now: float) -> float:
        """Reserve the next send slot and return its time, which may be in the past."""
        self._last_slot = max(self._last_slot, now - UPDATE_BURST / UPDATES_PER_SECOND_MAX) + 1 / UPDATES_PER_SECOND_MAX
        return self._last_slot
