"""Node liveness: sessions, heartbeats and heartbeat timeouts (pure: the caller passes the time).

The timeouts and their reasons are in `proto/silence.py`, which agents use too. A closed connection does not shorten the
timeout: a killed agent also closes its connection, and its supervisor restarts it, with its tasks, within the grace
period.

The grace period adapts. A node whose heartbeats have been late gets that much more time, and each node is held to the
heartbeat period that it was last sent.
"""

import heapq
from collections.abc import Collection
from dataclasses import dataclass

from pyswarm.proto.silence import (
    FIRST_SESSION_SECONDS,
    LATENESS_SECONDS_MAX,
    NEW_LEADER_SECONDS,
    OUTAGE_RETURN_SECONDS,
    RESTART_PERIODS,
    RESTART_SECONDS,
    RETURNS_PER_SECOND,
    grace_seconds,
    period_seconds,
)

LATENESS_WEIGHT = 0.2
"""The weight of a new sample in the moving average of heartbeat lateness."""

LATENESS_MARGIN = 4.0
"""How many deviations above the mean still count as lateness rather than failure."""


@dataclass
class _Heard:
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
        self.keep_to(period)
        self._heard: dict[str, _Heard] = {}
        # Each node has one valid entry. Its time may be too early, so a heartbeat need not update it.
        self._queue: list[tuple[float, str]] = []

    def keep_to(self, period: float) -> None:
        """Set the heartbeat period. It applies to each node from the heartbeat whose response carries it."""
        if period <= 0:
            raise ValueError("a heartbeat period is positive")
        self._wanted_period = period

    @property
    def period_seconds(self) -> float:
        """The heartbeat period that nodes should use now."""
        return period_seconds(self._wanted_period, len(self._heard))

    def expect(self, node_ids: Collection[str], *, now: float, after_outage: Collection[str] = ()) -> None:
        """Give nodes that a new leader has not yet heard from time to reconnect, as UNKNOWN (swarm mistake 46).

        `after_outage`: those of them that had no manager to connect to. They get longer.
        """
        opened_by = now + len(node_ids) / RETURNS_PER_SECOND
        missed = [node_id for node_id in node_ids if node_id not in self._heard]
        self._heard |= {node_id: _Heard("", opened_by + NEW_LEADER_SECONDS, 0.0) for node_id in missed}
        for node_id in after_outage:
            self._heard[node_id].away_until = opened_by + OUTAGE_RETURN_SECONDS
        for node_id in missed:
            # Only now is their number known, and with it the period that the previous leader sent them.
            self._heard[node_id].period = self.period_seconds
            self._look_at(node_id)

    def admit(self, node_id: str, *, now: float) -> None:
        """The node was just let into the cluster, and is about to start its agent."""
        if node_id not in self._heard:
            self._heard[node_id] = _Heard("", now + FIRST_SESSION_SECONDS, self.period_seconds)
            self._look_at(node_id)

    def register(self, node_id: str, session_id: str, *, now: float) -> None:
        """A node opened a session; the one it had is void (swarm mistake 47)."""
        self._heard[node_id] = _Heard(session_id, now, self.period_seconds)
        self._look_at(node_id)

    def hear(self, node_id: str, *, now: float) -> None:
        """Record a sign of life from the node, regardless of its session."""
        heard = self._heard.get(node_id)
        if heard is not None:
            heard.at = now

    def beat(self, node_id: str, session_id: str, *, now: float) -> bool:
        """Count a heartbeat; return False when the session is not the node's present one."""
        heard = self._heard.get(node_id)
        if heard is None or heard.session_id != session_id:
            return False
        late = max(0.0, now - heard.at - heard.period)
        heard.deviation += LATENESS_WEIGHT * (abs(late - heard.lateness) - heard.deviation)
        heard.lateness += LATENESS_WEIGHT * (late - heard.lateness)
        heard.at, heard.period = now, self.period_seconds
        if self._deadline(heard) < heard.queued:
            self._look_at(node_id)
        return True

    def pause(self, node_id: str, *, now: float) -> None:
        """Extend the deadline of a node that has announced a restart, until it opens another session."""
        self._heard[node_id].away_until = now + max(RESTART_SECONDS, RESTART_PERIODS * self._wanted_period)

    def is_current(self, node_id: str, session_id: str) -> bool:
        heard = self._heard.get(node_id)
        return heard is not None and heard.session_id == session_id

    def forget(self, node_id: str) -> None:
        self._heard.pop(node_id, None)

    def expired(self, *, now: float) -> list[str]:
        """Return the nodes whose heartbeats have timed out, sorted, and forget them."""
        found = []
        while (deadline := self.next_deadline()) is not None and deadline <= now:
            _, node_id = heapq.heappop(self._queue)
            del self._heard[node_id]
            found.append(node_id)
        return sorted(found)

    def next_deadline(self) -> float | None:
        """Return the earliest time at which a node may expire."""
        while self._queue:
            moment, node_id = self._queue[0]
            heard = self._heard.get(node_id)
            if heard is None or heard.queued != moment:
                heapq.heappop(self._queue)
            elif (deadline := self._deadline(heard)) > moment:
                heard.queued = deadline
                heapq.heapreplace(self._queue, (deadline, node_id))
            else:
                return deadline
        return None

    def _look_at(self, node_id: str) -> None:
        heard = self._heard[node_id]
        heard.queued = self._deadline(heard)
        heapq.heappush(self._queue, (heard.queued, node_id))

    @staticmethod
    def _deadline(heard: _Heard) -> float:
        late = heard.lateness + LATENESS_MARGIN * heard.deviation
        return max(heard.at + grace_seconds(heard.period) + min(late, LATENESS_SECONDS_MAX), heard.away_until)
