"""Detect that tasks are being placed on many nodes for a long time, so that sessions batch more (pure).

The fixed cost of a message is higher than that of a task inside it. While a large cluster fills up, each message would
carry one task, and the CPU time for those messages would slow the placement itself. A leaky bucket counts the messages
that assign new tasks, and the interval between a node's messages grows with its level.
"""

from typing import Final

MESSAGES_PER_SECOND: Final = 500
"""The rate of messages with new tasks, across all sessions, that can be sustained without longer intervals."""

FACTOR_MAX: Final = 4.0


class PlacementPressure:
    """A leaky bucket of messages that assign new tasks. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._empty_at = float("-inf")

    def count_message(self, *, now: float, sessions: int) -> None:
        self._empty_at = min(
            max(self._empty_at, now) + 1 / MESSAGES_PER_SECOND, now + 2 * sessions / MESSAGES_PER_SECOND
        )

    def factor(self, *, now: float, sessions: int) -> float:
        """Return the multiplier of the interval. It stays 1 after one message to each node, as for a global service."""
        excess = (self._empty_at - now) * MESSAGES_PER_SECOND / max(1, sessions) - 1
        return 1 + (FACTOR_MAX - 1) * min(1.0, max(0.0, excess))
