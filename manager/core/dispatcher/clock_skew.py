"""Decide which nodes have the ClockSkew condition, with hysteresis (pure)."""

from collections.abc import Iterable, Mapping
from typing import Final

from pyswarm.manager.core.clock.agreement import TOLERANCE_SECONDS
from pyswarm.proto.model.conditions import CLOCK_SKEW, NodeCondition

SET_AFTER_SECONDS: Final = 1.5
"""The condition is set after this long beyond the tolerance, because clocks are never all set at once."""

CLEAR_SECONDS: Final = TOLERANCE_SECONDS / 2
CLEAR_AFTER_SECONDS: Final = 10.0
"""The condition is cleared when the clock has been within half of the tolerance for this long."""

DISRUPTIVE_SECONDS: Final = 1200.0
"""More skew may fail TLS handshakes: the shortest certificates are renewed about this long before they expire."""

CLOCK_REMEDY: Final = (
    "Set that machine's clock and keep it synchronized, for example with chrony or systemd-timesyncd; "
    "`timedatectl` there shows its state."
)

_UNITS: Final = (("days", 86_400.0), ("hours", 3_600.0), ("minutes", 60.0))


class SkewTracker:
    """Tracks which nodes have the ClockSkew condition. `now` is monotonic time."""

    def __init__(self, stored: Iterable[str] = ()) -> None:
        """`stored`: the nodes that have the condition from an earlier leader."""
        self.skews: dict[str, float | None] = dict.fromkeys(stored)
        """The skew in each affected node's condition, or None if an earlier leader measured it."""
        self._wrong_since: dict[str, float] = {}
        self._right_since: dict[str, float] = {}

    def update(self, offsets: Mapping[str, float], reference: float, *, now: float) -> dict[str, NodeCondition | None]:
        """Return the conditions that change, by node. A node without an offset stays as it is."""
        changes: dict[str, NodeCondition | None] = {}
        for node_id, offset in offsets.items():
            skew = offset - reference
            if abs(skew) > TOLERANCE_SECONDS:
                self._right_since.pop(node_id, None)
                if now - self._wrong_since.setdefault(node_id, now) < SET_AFTER_SECONDS:
                    continue
                reported = self.skews.get(node_id)
                if reported is None or abs(skew - reported) > max(TOLERANCE_SECONDS, abs(reported) / 4):
                    self.skews[node_id] = skew
                    message = f"its clock is {describe_skew(skew)} the cluster's"
                    changes[node_id] = NodeCondition(CLOCK_SKEW, message, CLOCK_REMEDY)
            elif node_id not in self.skews:
                self._wrong_since.pop(node_id, None)
            elif abs(skew) > CLEAR_SECONDS:
                self._right_since.pop(node_id, None)
            elif now - self._right_since.setdefault(node_id, now) >= CLEAR_AFTER_SECONDS:
                self.forget(node_id)
                changes[node_id] = None
        return changes

    def may_fail_tls(self, node_id: str) -> bool:
        """Return whether a node has the condition, with a skew that may keep it from connecting."""
        skew = self.skews.get(node_id, 0.0)
        return skew is None or abs(skew) > DISRUPTIVE_SECONDS

    def forget(self, node_id: str) -> None:
        self.skews.pop(node_id, None)
        self._wrong_since.pop(node_id, None)
        self._right_since.pop(node_id, None)


def describe_skew(seconds: float) -> str:
    """Return, for example, "100 days ahead of" or "45 seconds behind"."""
    unit, size = next(((unit, size) for unit, size in _UNITS if abs(seconds) >= 1.5 * size), ("seconds", 1.0))
    return f"{abs(seconds) / size:.0f} {unit} {'ahead of' if seconds > 0 else 'behind'}"
