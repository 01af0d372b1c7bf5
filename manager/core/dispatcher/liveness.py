"""Node liveness: sessions, heartbeats and heartbeat timeouts (pure: the caller passes the time).

The timeouts and their reasons are in `common/heartbeat_timing.py`, which agents use too. A closed connection does not
shorten the timeout: a killed agent also closes its connection, and its supervisor restarts it, with its tasks, within
the grace period.

The grace period adapts. A node whose heartbeats have been late gets that much more time, and each node's deadline uses
the heartbeat period that it was last sent.

A node that has timed out keeps its session until it is forgotten. eviction.py decides when, from what this table
observes of all nodes: how many are silent, and how late the heartbeats of the others arrive.
"""

import heapq
from collections import deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from pyswarm.common.heartbeat_timing import (
    FIRST_SESSION_SECONDS,
    LATENESS_SECONDS_MAX,
    NEW_LEADER_SECONDS,
    OUTAGE_RECONNECT_SECONDS,
    OVERDUE_SECONDS,
    RECONNECTS_PER_SECOND,
    RESTART_PERIODS,
    RESTART_SECONDS,
    grace_seconds,
    late_seconds,
    period_seconds,
)
from pyswarm.manager.core.dispatcher.eviction import HeartbeatHealth

LATENESS_WEIGHT = 0.2
"""The weight of a new sample in the moving average of heartbeat lateness."""

LATENESS_MARGIN = 4.0
"""How many deviations above the mean still count as lateness rather than failure."""

LATE_NODES_MIN = 3
LATE_SHARE_MIN = 0.01
LATE_WINDOW_SECONDS = 30.0
"""The managers count as slow if both minimums, in number and in share of nodes, were late within this window. If fewer
nodes are late, the cause may be on those nodes.
"""


@dataclass
class _HeartbeatState:
    session_id: str
    heard_at: float
    period: float
    """The heartbeat period that the node was last sent, or a longer one that may be on its way there."""
    stall_total: float
    """The leader's total stall time when it last heard of the node."""
    reconnect_seconds: float = 0.0
    """How far a new leader moved `heard_at` into the future, to leave time for all nodes to reconnect. This postpones
    the timeout, but the node still counts as late.
    """
    lateness: float = 0.0
    deviation: float = 0.0
    away_until: float = 0.0
    """Until this time the node may be silent: it has announced a restart, or had no manager to connect to."""
    check_at: float = 0.0
    """The time of the node's next check, which is never later than its deadline."""


class Liveness:
    """One leader's table of sessions. Times are seconds on a monotonic clock that stands still while it is stalled."""

    def __init__(self, period: float) -> None:
        self._configured_period = period
        self.stalled_seconds = 0.0
        """The leader's total stall time. A stall does not time nodes out, but it does make heartbeats late."""
        self._nodes: dict[str, _HeartbeatState] = {}
        # Each node that has not timed out has one valid entry. It may be too early, so heartbeats need not update it.
        self._queue: list[tuple[float, str]] = []
        self._timed_out_at: dict[str, float] = {}
        self._late: deque[tuple[float, str, float]] = deque()
        """The late heartbeats in the window: when each arrived, from which node, and how late."""
        self._delay_seconds = 0.0
        self._stalls: deque[tuple[float, float]] = deque()
        """The leader's stalls in the window: when each ended, and its duration."""

    def set_period(self, period: float) -> None:
        """Set the heartbeat period. A longer one applies at once, a shorter one from each node's next heartbeat."""
        if period <= 0:
            raise ValueError("a heartbeat period is positive")
        period_before = self.period_seconds
        self._configured_period = period
        self._extend_deadlines(period_before)

    @property
    def period_seconds(self) -> float:
        """The heartbeat period that nodes should use now."""
        return period_seconds(self._configured_period, len(self._nodes), is_slow=self._delay_seconds > 0)

    @property
    def timed_out_at(self) -> Mapping[str, float]:
        """The missed deadline of each node that has timed out and has not been heard from since."""
        return self._timed_out_at

    def expect(self, node_ids: Collection[str], *, now: float, after_outage: Collection[str] = ()) -> None:
        """Give the nodes that a new leader has not heard from yet some time to reconnect (swarm-pitfalls.md, 46).

        The nodes in `after_outage` had no manager to connect to, and get more time.
        """
        reconnect_seconds = len(node_ids) / RECONNECTS_PER_SECOND
        reconnected_by = now + reconnect_seconds
        new_ids = [node_id for node_id in node_ids if node_id not in self._nodes]
        for node_id in new_ids:
            self._nodes[node_id] = _HeartbeatState(
                "", reconnected_by + NEW_LEADER_SECONDS, 0.0, self.stalled_seconds, reconnect_seconds
            )
        for node_id in after_outage:
            self._nodes[node_id].away_until = reconnected_by + OUTAGE_RECONNECT_SECONDS
        for node_id in new_ids:
            # The period depends on the node count, so it is set after all nodes have been added.
            self._nodes[node_id].period = self.period_seconds
            self._schedule_check(node_id)

    def admit(self, node_id: str, *, now: float) -> None:
        """Start tracking a node that has just joined the cluster and is about to start its agent."""
        if node_id not in self._nodes:
            at = now + FIRST_SESSION_SECONDS
            self._nodes[node_id] = _HeartbeatState("", at, self.period_seconds, self.stalled_seconds)
            self._schedule_check(node_id)

    def register(self, node_id: str, session_id: str, *, now: float) -> None:
        """A node opened a session, which invalidates its previous one (swarm-pitfalls.md, 47)."""
        self.mark_alive(node_id, now=now)
        self._nodes[node_id] = _HeartbeatState(session_id, now, self.period_seconds, self.stalled_seconds)
        self._schedule_check(node_id)

    def mark_alive(self, node_id: str, *, now: float) -> None:
        """Record a sign of life from the node, regardless of its session."""
        state = self._nodes.get(node_id)
        if state is None:
            return
        if now >= state.away_until:
            self.note_delay(
                node_id, self._overdue_seconds(state, now) + self.stalled_seconds - state.stall_total, now=now
            )
        state.heard_at, state.stall_total, state.reconnect_seconds = now, self.stalled_seconds, 0.0
        if self._timed_out_at.pop(node_id, None) is not None:
            self._schedule_check(node_id)

    def note_stall(self, seconds: float, *, now: float) -> None:
        """Record a stall of the leader. `now` is the time with the stall left out."""
        self.stalled_seconds += seconds
        self._stalls.append((now, seconds))
        while self._stalls[0][0] <= now - LATE_WINDOW_SECONDS:
            self._stalls.popleft()

    def note_delay(self, node_id: str, seconds: float, *, now: float) -> None:
        """Record how late a live node's heartbeat arrived or was answered."""
        if seconds > self._late_seconds():
            self._late.append((now, node_id, seconds))

    def beat(self, node_id: str, session_id: str, *, now: float) -> bool:
        """Count a heartbeat; return False when the session is not the node's present one."""
        state = self._nodes.get(node_id)
        if state is None or state.session_id != session_id:
            return False
        late = max(0.0, now - state.heard_at - state.period)
        state.deviation += LATENESS_WEIGHT * (abs(late - state.lateness) - state.deviation)
        state.lateness += LATENESS_WEIGHT * (late - state.lateness)
        self.mark_alive(node_id, now=now)
        state.period = self.period_seconds
        if self._deadline(state) < state.check_at:
            self._schedule_check(node_id)
        return True

    def pause(self, node_id: str, *, now: float) -> None:
        """Extend the deadline of a node that has announced a restart, until it opens another session."""
        self.mark_alive(node_id, now=now)
        self._nodes[node_id].away_until = now + max(RESTART_SECONDS, RESTART_PERIODS * self._configured_period)

    def is_current(self, node_id: str, session_id: str) -> bool:
        state = self._nodes.get(node_id)
        return state is not None and state.session_id == session_id

    def forget(self, node_id: str) -> None:
        self._nodes.pop(node_id, None)
        self._timed_out_at.pop(node_id, None)

    def expired(self, *, now: float) -> list[str]:
        """Return the nodes whose heartbeats have timed out since the last call, sorted."""
        expired_ids = []
        while (deadline := self.next_deadline()) is not None and deadline <= now:
            _, node_id = heapq.heappop(self._queue)
            self._timed_out_at[node_id] = deadline
            expired_ids.append(node_id)
        return sorted(expired_ids)

    def update_delay(self, *, now: float, unanswered: Iterable[tuple[str, float]] = ()) -> None:
        """Determine how late heartbeats have recently been, which also sets the period.

        `unanswered`: the nodes that are waiting for a response, and since when. A new leader has little other evidence.
        """
        while self._late and self._late[0][0] <= now - LATE_WINDOW_SECONDS:
            self._late.popleft()
        late_before = now - self._late_seconds()
        worst = {node_id: now - since for node_id, since in unanswered if since < late_before}
        for _, node_id, seconds in self._late:
            worst[node_id] = max(seconds, worst.get(node_id, 0.0))
        min_nodes = max(LATE_NODES_MIN, round(LATE_SHARE_MIN * len(self._nodes)))
        period_before = self.period_seconds
        self._delay_seconds = heapq.nlargest(min_nodes, worst.values())[-1] if len(worst) >= min_nodes else 0.0
        self._extend_deadlines(period_before)

    def _extend_deadlines(self, period_before: float) -> None:
        """A response in flight may carry a longer period to a node whose heartbeat was already counted."""
        if (period := self.period_seconds) > period_before:
            for state in self._nodes.values():
                state.period = max(state.period, period)

    def health(self, *, now: float) -> HeartbeatHealth:
        """Count the silent nodes. Takes time in proportion to the cluster."""
        silent = sum(
            node_id in self._timed_out_at or self._is_silent(state, now) for node_id, state in self._nodes.items()
        )
        stalled = sum(seconds for at, seconds in self._stalls if at > now - LATE_WINDOW_SECONDS)
        return HeartbeatHealth(
            nodes=len(self._nodes), silent=silent, delay_seconds=self._delay_seconds, stalled_seconds=stalled
        )

    def next_deadline(self) -> float | None:
        """Return the earliest time at which a node may expire."""
        while self._queue:
            check_at, node_id = self._queue[0]
            state = self._nodes.get(node_id)
            if state is None or state.check_at != check_at or node_id in self._timed_out_at:
                heapq.heappop(self._queue)
            elif (deadline := self._deadline(state)) > check_at:
                state.check_at = deadline
                heapq.heapreplace(self._queue, (deadline, node_id))
            else:
                return deadline
        return None

    def _is_silent(self, state: _HeartbeatState, now: float) -> bool:
        # The first node to reach a new leader can time out before those that have not reached it are overdue.
        is_expected = state.reconnect_seconds > 0
        return now >= state.away_until and (is_expected or self._overdue_seconds(state, now) > OVERDUE_SECONDS)

    def _late_seconds(self) -> float:
        return late_seconds(period_seconds(self._configured_period, len(self._nodes)))

    def _schedule_check(self, node_id: str) -> None:
        state = self._nodes[node_id]
        state.check_at = self._deadline(state)
        heapq.heappush(self._queue, (state.check_at, node_id))

    @staticmethod
    def _overdue_seconds(state: _HeartbeatState, now: float) -> float:
        return now - (state.heard_at - state.reconnect_seconds) - state.period

    @staticmethod
    def _deadline(state: _HeartbeatState) -> float:
        late = state.lateness + LATENESS_MARGIN * state.deviation
        return max(state.heard_at + grace_seconds(state.period) + min(late, LATENESS_SECONDS_MAX), state.away_until)
