"""Turn probe results into conditions that do not flap (pure).

A condition is raised once probes have found it continuously for a while, and cleared once they have not for a while.
A condition that comes back soon after it was cleared takes twice as long to clear each time.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.proto.model.conditions import (
    DAEMON_DEGRADED,
    DISK_FULL,
    DISK_READ_ONLY,
    DISK_UNRESPONSIVE,
    INODES_EXHAUSTED,
    NodeCondition,
)

RAISE_SECONDS: Final = 5.0
"""Longer than a daemon's restart or a short spike."""

_RAISE_SECONDS_BY_TYPE: Final[Mapping[str, float]] = {
    DISK_FULL: 0.0,
    DISK_READ_ONLY: 0.0,
    INODES_EXHAUSTED: 0.0,
    DISK_UNRESPONSIVE: 15.0,
    DAEMON_DEGRADED: 10.0,
}

CLEAR_SECONDS: Final = 5.0
CLEAR_SECONDS_MAX: Final = 60.0
FLAP_WINDOW_SECONDS: Final = 120.0
"""A condition that returns within this time after it was last found is flapping."""

MESSAGE_SECONDS: Final = 30.0
"""The message of an active condition changes at most this often: each change is a Raft write."""


class ConditionHistory(Struct, frozen=True, kw_only=True):
    """The recent history of one condition type. Times are monotonic."""

    condition: NodeCondition
    found_since: float | None
    """When the current run of probes that found it began; None if the last probe did not find it."""
    last_found_at: float
    is_active: bool = False
    published_at: float = 0.0
    clear_seconds: float = 0.0
    """How long the condition must be absent before it is cleared; 0 if it has never been active."""


def debounce(
    state: Mapping[str, ConditionHistory], findings: Iterable[NodeCondition], *, now: float
) -> dict[str, ConditionHistory]:
    """Return the state after a round of probes. Of several findings of one type, the first counts."""
    by_type: dict[str, NodeCondition] = {}
    for condition in findings:
        by_type.setdefault(condition.type, condition)
    updated = {type: _record_finding(state.get(type), condition, now) for type, condition in by_type.items()}
    for type, tracked in state.items():
        absent_seconds = now - tracked.last_found_at
        if type not in by_type and absent_seconds < FLAP_WINDOW_SECONDS:
            is_active = tracked.is_active and absent_seconds < tracked.clear_seconds
            updated[type] = replace(tracked, found_since=None, is_active=is_active)
    return updated


def active_conditions(state: Mapping[str, ConditionHistory]) -> tuple[NodeCondition, ...]:
    return tuple(state[type].condition for type in sorted(state) if state[type].is_active)


def _record_finding(previous: ConditionHistory | None, condition: NodeCondition, now: float) -> ConditionHistory:
    previous = previous or ConditionHistory(condition=condition, found_since=None, last_found_at=now)
    found_since = now if previous.found_since is None else previous.found_since
    tracked = replace(previous, found_since=found_since, last_found_at=now)
    if tracked.is_active:
        is_due = condition != tracked.condition and now - tracked.published_at >= MESSAGE_SECONDS
        return replace(tracked, condition=condition, published_at=now) if is_due else tracked
    if now - found_since < _RAISE_SECONDS_BY_TYPE.get(condition.type, RAISE_SECONDS):
        return tracked
    clear_seconds = min(max(CLEAR_SECONDS, 2 * tracked.clear_seconds), CLEAR_SECONDS_MAX)
    return replace(tracked, condition=condition, is_active=True, published_at=now, clear_seconds=clear_seconds)
