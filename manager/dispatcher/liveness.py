"""Which nodes are alive: sessions, heartbeats, and how much silence is borne (pure: the time is handed in).

How much is borne, and why, is said in `proto/silence.py`, which agents keep to as well. A closed connection shortens it
not: an agent that is killed closes its connection too, and its supervisor has it back, tasks and all, before the grace
is over.

The grace adapts. A node whose heartbeats have been coming late is given as much more as it has been late, and each is
held to the period that it was last told.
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
"""How fast the memory of late heartbeats follows new ones."""

LATENESS_MARGIN = 4.0
"""Deviations from the mean that are still believed to be lateness."""


@dataclass
class _Heard:
    session_id: str
    at: float
    period: float
    """What the node was told last."""
    lateness: float = 0.0
    deviation: float = 0.0
    away_until: float = 0.0
    """Its silence until then was announced, or is not its own fault."""
    queued: float = 0.0
    """When it is looked at next: never later than its deadline."""


class Liveness:
    """The table of sessions of one leader. Moments are seconds on a monotonic clock."""

    def __init__(self, period: float) -> None:
        self.keep_to(period)
        self._heard: dict[str, _Heard] = {}
        # One true entry for each node; what it says may be too early, so a heartbeat need not touch it.
        self._queue: list[tuple[float, str]] = []

    def keep_to(self, period: float) -> None:
        """Have nodes keep this period, each from the heartbeat on with which it is told."""
        if period <= 0:
            raise ValueError("a heartbeat period is positive")
        self._wanted_period = period

    @property
    def period_seconds(self) -> float:
        """The period that nodes are to keep now."""
        return period_seconds(self._wanted_period, len(self._heard))

    def expect(self, node_ids: Collection[str], *, now: float, after_outage: Collection[str] = ()) -> None:
        """A new leader has not heard of these nodes yet: give them time, as nodes UNKNOWN to it (swarm mistake 46).

        `after_outage`: those of them that had no manager to hear, and have longer.
        """
        opened_by = now + len(node_ids) / RETURNS_PER_SECOND
        missed = [node_id for node_id in node_ids if node_id not in self._heard]
        self._heard |= {node_id: _Heard("", opened_by + NEW_LEADER_SECONDS, 0.0) for node_id in missed}
        for node_id in after_outage:
            self._heard[node_id].away_until = opened_by + OUTAGE_RETURN_SECONDS
        for node_id in missed:
            # Only now it is known how many they are, and so what the leader before told them.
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
        """The node is there, whatever its session."""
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
        """The node has said that it will be silent for a while: until it opens another session."""
        self._heard[node_id].away_until = now + max(RESTART_SECONDS, RESTART_PERIODS * self._wanted_period)

    def is_current(self, node_id: str, session_id: str) -> bool:
        heard = self._heard.get(node_id)
        return heard is not None and heard.session_id == session_id

    def forget(self, node_id: str) -> None:
        self._heard.pop(node_id, None)

    def expired(self, *, now: float) -> list[str]:
        """Return the nodes whose silence has lasted too long, and forget them. Sorted."""
        found = []
        while (deadline := self.next_deadline()) is not None and deadline <= now:
            _, node_id = heapq.heappop(self._queue)
            del self._heard[node_id]
            found.append(node_id)
        return sorted(found)

    def next_deadline(self) -> float | None:
        """Return the earliest moment at which a node may expire."""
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
