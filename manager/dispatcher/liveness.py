"""Node liveness: sessions, heartbeats and heartbeat timeouts (pure: the caller passes the time).

The timeouts and their reasons are in `common/heartbeat_timing.py`, which agents use too. A closed connection does not
shorten the timeout: a killed agent also closes its connection, and its supervisor restarts it, with its tasks, within
the grace period.

The grace period adapts. A node whose heartbeats have been late gets that much more time, and each node is held to the
heartbeat period that it was last sent.
"""

import heapq
from collections.abc import Collection
from dataclasses import dataclass

from pyswarm.common.heartbeat_timing import (
    FIRST_SESSION_SECONDS,
    LATENESS_SECONDS_MAX,
    NEW_LEADER_SECONDS,
    OUTAGE_RECONNECT_SECONDS,
    RECONNECTS_PER_SECOND,
    RESTART_PERIODS,
    RESTART_SECONDS,
    grace_seconds,
    period_seconds,
)

LATENESS_WEIGHT = 0.2
"""The weight of a new sample in the moving average of heartbeat lateness."""

LATENESS_MARGIN = 4.0
"""How many deviations above the mean still count as lateness rather than failure."""


@dataclass
class _HeartbeatState:
    session_id: str
    at: float
    period: float
    """The heartbeat period that the node was last sent."""
    lateness: float = 0.0
    deviation: float = 0.0
    away_until: float = 0.0
    """Until then, missing heartbeats were announced or are not the node's fault."""
    queued: float = 0.0
    """When the node is checked next: never later than its deadline."""


class Liveness:
    """One leader's table of sessions. Times are seconds on a monotonic clock."""

    def __init__(self, period: float) -> None:
        self.set_period(period)
        self._nodes: dict[str, _HeartbeatState] = {}
        # Each node has one valid entry. Its time may be too early, so a heartbeat need not update it.
        self._queue: list[tuple[float, str]] = []

    def set_period(self, period: float) -> None:
        """Set the heartbeat period. It applies to each node from the heartbeat whose response carries it."""
        if period <= 0:
            raise ValueError("a heartbeat period is positive")
        self._wanted_period = period

    @property
    def period_seconds(self) -> float:
        """The heartbeat period that nodes should use now."""
        return period_seconds(self._wanted_period, len(self._nodes))

    def expect(self, node_ids: Collection[str], *, now: float, after_outage: Collection[str] = ()) -> None:
        """Give nodes that a new leader has not yet heard from time to reconnect, as UNKNOWN (swarm mistake 46).

        `after_outage`: those of them that had no manager to connect to. They get longer.
        """
        opened_by = now + len(node_ids) / RECONNECTS_PER_SECOND
        missed = [node_id for node_id in node_ids if node_id not in self._nodes]
        self._nodes |= {node_id: _HeartbeatState("", opened_by + NEW_LEADER_SECONDS, 0.0) for node_id in missed}
        for node_id in after_outage:
            self._nodes[node_id].away_until = opened_by + OUTAGE_RECONNECT_SECONDS
        for node_id in missed:
            # Only now is their number known, and with it the period that the previous leader sent them.
            self._nodes[node_id].period = self.period_seconds
            self._schedule_check(node_id)

    def admit(self, node_id: str, *, now: float) -> None:
        """The node was just let into the cluster, and is about to start its agent."""
        if node_id not in self._nodes:
            self._nodes[node_id] = _HeartbeatState("", now + FIRST_SESSION_SECONDS, self.period_seconds)
            self._schedule_check(node_id)

    def register(self, node_id: str, session_id: str, *, now: float) -> None:
        """A node opened a session; the one it had is void (swarm mistake 47)."""
        self._nodes[node_id] = _HeartbeatState(session_id, now, self.period_seconds)
        self._schedule_check(node_id)

    def mark_alive(self, node_id: str, *, now: float) -> None:
        """Record a sign of life from the node, regardless of its session."""
        state = self._nodes.get(node_id)
        if state is not None:
            state.at = now

    def beat(self, node_id: str, session_id: str, *, now: float) -> bool:
        """Count a heartbeat; return False when the session is not the node's present one."""
        state = self._nodes.get(node_id)
        if state is None or state.session_id != session_id:
            return False
        late = max(0.0, now - state.at - state.period)
        state.deviation += LATENESS_WEIGHT * (abs(late - state.lateness) - state.deviation)
        state.lateness += LATENESS_WEIGHT * (late - state.lateness)
        state.at, state.period = now, self.period_seconds
        if self._deadline(state) < state.queued:
            self._schedule_check(node_id)
        return True

    def pause(self, node_id: str, *, now: float) -> None:
        """Extend the deadline of a node that has announced a restart, until it opens another session."""
        self._nodes[node_id].away_until = now + max(RESTART_SECONDS, RESTART_PERIODS * self._wanted_period)

    def is_current(self, node_id: str, session_id: str) -> bool:
        state = self._nodes.get(node_id)
        return state is not None and state.session_id == session_id

    def forget(self, node_id: str) -> None:
        self._nodes.pop(node_id, None)

    def expired(self, *, now: float) -> list[str]:
        """Return the nodes whose heartbeats have timed out, sorted, and forget them."""
        expired_ids = []
        while (deadline := self.next_deadline()) is not None and deadline <= now:
            _, node_id = heapq.heappop(self._queue)
            del self._nodes[node_id]
            expired_ids.append(node_id)
        return sorted(expired_ids)

    def next_deadline(self) -> float | None:
        """Return the earliest time at which a node may expire."""
        while self._queue:
            check_at, node_id = self._queue[0]
            state = self._nodes.get(node_id)
            if state is None or state.queued != check_at:
                heapq.heappop(self._queue)
            elif (deadline := self._deadline(state)) > check_at:
                state.queued = deadline
                heapq.heapreplace(self._queue, (deadline, node_id))
            else:
                return deadline
        return None

    def _schedule_check(self, node_id: str) -> None:
        state = self._nodes[node_id]
        state.queued = self._deadline(state)
        heapq.heappush(self._queue, (state.queued, node_id))

    @staticmethod
    def _deadline(state: _HeartbeatState) -> float:
        late = state.lateness + LATENESS_MARGIN * state.deviation
        return max(state.at + grace_seconds(state.period) + min(late, LATENESS_SECONDS_MAX), state.away_until)
