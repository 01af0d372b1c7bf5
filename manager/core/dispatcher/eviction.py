"""Decide when nodes whose heartbeats have timed out are marked DOWN, which evicts their tasks (pure).

Slow managers look like dead nodes, and replacing those nodes' tasks slows the managers further. Two observations tell
the cases apart: a dead node's heartbeats never arrive, not even late, and nodes rarely die together. liveness.py makes
the observations; the reasons for the figures are in docs/contributing/decisions/evictions.md.
"""

import math
from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Final

FEW_NODES: Final = 5
FEW_SHARE: Final = 0.01
"""Up to this many silent nodes, or this share of the cluster if that is more, count as ordinary failures."""

MAJORITY_SHARE: Final = 0.55
MAJORITY_NODES_MIN: Final = 3
"""Above this share of silent nodes (and at least this many), the loss of one zone cannot be the cause."""

ZONE_HOLD_SECONDS: Final = 15.0
"""How long evictions are delayed if many nodes are silent but all others are on time, as when a zone is lost."""

HOLD_SECONDS_MAX: Final = 300.0
"""The longest delay between a node's timeout and its eviction, unless evictions are stopped altogether."""

DELAY_FACTOR: Final = 10.0
"""While heartbeats arrive late, the eviction of a few silent nodes is delayed by this multiple of the lateness. A node
that has lost its session needs several round trips to open a new one, and starts over if any of them times out.
"""

STALLED_SECONDS_MIN: Final = 3.0
STALL_HOLD_SECONDS_MAX: Final = 10.0
"""If the leader's recent stalls add up to more than the minimum, evictions are delayed by that total, up to the
maximum. Whatever starves the leader may starve the nodes too, such as a host that their virtual machines share.
"""

MANAGER_HOLD_SECONDS: Final = 15.0
"""The minimum hold for a manager that is still in Raft contact: its containers run, and only its agent is silent."""

LINGER_SECONDS: Final = 5.0
"""How long an eviction delay continues after its cause is gone: when the first nodes return, others may be about to."""

EVICTIONS_PER_SECOND: Final = 5
"""This rate does not grow with the cluster, because the managers' capacity to replace tasks does not either."""


@dataclass(frozen=True, kw_only=True)
class HeartbeatHealth:
    """What the leader observes of all nodes that are not down."""

    nodes: int
    silent: int
    """Nodes whose heartbeat is overdue, whether or not they have timed out yet."""
    delay_seconds: float
    """How late several nodes' heartbeats have recently arrived; 0 if they were on time."""
    stalled_seconds: float = 0.0
    """For how long in total the leader has recently been stalled."""


@dataclass(frozen=True)
class Hold:
    """A delay of evictions: the time from a node's timeout until it is marked DOWN (maybe infinite), and the reason."""

    seconds: float = 0.0
    reason: str = ""


def hold_for(health: HeartbeatHealth) -> Hold:
    is_slow = health.delay_seconds > 0
    is_many = health.silent > max(FEW_NODES, FEW_SHARE * health.nodes)
    is_majority = health.silent >= MAJORITY_NODES_MIN and health.silent > MAJORITY_SHARE * health.nodes
    if is_majority and health.silent == health.nodes:
        return Hold(math.inf, "all nodes are silent")
    if is_majority and is_slow:
        return Hold(math.inf, "most nodes are silent, and heartbeats arrive late")
    if is_majority:
        return Hold(HOLD_SECONDS_MAX if is_many else ZONE_HOLD_SECONDS, "most nodes are silent")
    if is_many and is_slow:
        return Hold(HOLD_SECONDS_MAX, "many nodes are silent, and heartbeats arrive late")
    if is_many:
        return Hold(ZONE_HOLD_SECONDS, "many nodes are silent")
    if is_slow:
        return Hold(min(DELAY_FACTOR * health.delay_seconds, HOLD_SECONDS_MAX), "heartbeats arrive late")
    if health.stalled_seconds > STALLED_SECONDS_MIN:
        return Hold(min(health.stalled_seconds, STALL_HOLD_SECONDS_MAX), "the leader has been stalled")
    return Hold()


class EvictionQueue:
    """Applies the hold, and limits the rate with a token bucket. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._tokens = float(EVICTIONS_PER_SECOND)
        self._refilled_at = -math.inf
        self._hold_seconds = 0.0
        self._lingers_until = -math.inf
        self._stopped_at = -math.inf
        """When evictions were last suspended. Delays count from then, since earlier heartbeats may have been lost."""

    def take(
        self,
        timed_out_at: Mapping[str, float],
        hold: Hold,
        *,
        now: float,
        uncommitted: int = 0,
        live_managers: Container[str] = (),
    ) -> list[str]:
        """Return the nodes to mark DOWN now, longest silent first.

        `uncommitted`: earlier evictions that are not stored yet. They count against the rate, so slow commits lower it.
        """
        self._tokens = min(EVICTIONS_PER_SECOND, self._tokens + (now - self._refilled_at) * EVICTIONS_PER_SECOND)
        self._refilled_at = now
        if hold.seconds >= self._hold_seconds or now >= self._lingers_until:
            self._hold_seconds, self._lingers_until = hold.seconds, now + LINGER_SECONDS
        seconds = self._hold_seconds
        if seconds == math.inf:
            self._stopped_at = now
        manager_seconds = max(seconds, MANAGER_HOLD_SECONDS)
        due = sorted(
            (at, node_id)
            for node_id, at in timed_out_at.items()
            if max(at, self._stopped_at) + (manager_seconds if node_id in live_managers else seconds) <= now
        )
        evicted = [node_id for _, node_id in due[: max(0, int(self._tokens) - uncommitted)]]
        self._tokens -= len(evicted)
        return evicted
