"""Compare this manager's clock with those of the other machines, and act on the result.

Sets the cluster time, has the dispatcher mark nodes whose clock is wrong, and keeps a manager with a wrong clock from
leading: TLS uses the system clock, so that manager may be unable to accept any new connection.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final, Protocol

from pyswarm.common.clock import wall_offset
from pyswarm.common.log import get_logger
from pyswarm.manager.core.clock.agreement import PeerClock, Readings, TimeSelector, agree
from pyswarm.manager.core.clock.cluster_clock import ClusterClock
from pyswarm.manager.core.dispatcher.clock_skew import CLOCK_REMEDY, DISRUPTIVE_SECONDS, describe_skew
from pyswarm.manager.core.dispatcher.serving.clock_watch import ClockWatch
from pyswarm.manager.raft.port import Leadership, Member
from pyswarm.manager.raft.records.codec import ClockSample
from pyswarm.manager.raft.records.membership import majority
from pyswarm.proto.errors import SwarmError, Unavailable

log = get_logger(__name__)

CHECK_SECONDS: Final = 1.0

SAMPLE_TTL_SECONDS: Final = 3.0
"""A manager that has sent no sample for this long has no vote."""

STEP_DOWN_SECONDS: Final = 2.0
"""How long the leader's clock must be wrong before it steps down: clocks are never all set at the same instant."""

STEP_DOWN_RETRY_SECONDS: Final = 30.0
"""Delay after a failed attempt, because writes block during a leadership transfer."""


class RaftGroup(Protocol):
    """The part of the Raft engine that the monitor uses."""

    @property
    def leadership(self) -> Leadership: ...

    def members(self) -> tuple[Member, ...]: ...

    def reachable(self) -> frozenset[str]: ...

    def yield_elections(self, should_yield: bool) -> None: ...

    async def transfer_leadership(self, to: Member | None = None) -> None: ...


class ClockMonitor:
    """Implements `transport.ClockExchange`."""

    def __init__(self, clock: ClusterClock, *, node_id: str, agents: Callable[[], ClockWatch | None]) -> None:
        """`agents` returns the dispatcher's view of the agents' clocks while this manager leads."""
        self._clock = clock
        self._node_id = node_id
        self._agents = agents
        self._selector = TimeSelector(now=clock.monotonic())
        self._peers: dict[Member, tuple[PeerClock, float]] = {}
        """The last sample of each manager, and when it came."""
        self._reference: float | None = clock.offset
        self._step_down_at: float | None = None
        """Set while this manager's system clock is wrong."""

    async def run(self, group: RaftGroup) -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            readings = self._decide(has_quorum=len(group.reachable()) >= majority(len(group.members())))
            if (agents := self._agents()) is not None:
                managers = {member.node_id: clock.system for member, (clock, _) in self._peers.items()}
                agents.evaluate(
                    self._reference, managers | {self._node_id: readings.system}, own_offset=readings.system
                )
            if self._reference is not None:
                await self._avoid_leading_if_wrong(group, readings.system - self._reference)

    def check_trusted(self) -> None:
        """Raise Unavailable when most machines contradict the cluster time by enough to make a certificate useless."""
        if self._reference is not None and abs(skew := self._clock.offset - self._reference) > DISRUPTIVE_SECONDS:
            raise Unavailable(
                f"no certificate is issued while the manager's clock is {describe_skew(skew)} that of most nodes",
                remedy=CLOCK_REMEDY,
            )

    def sample(self) -> ClockSample:
        return ClockSample(self._clock.system.now(), self._clock.now() if self._selector.is_established else None)

    def received(self, member: Member, sample: ClockSample) -> None:
        if not math.isfinite(sample.system_time + (sample.cluster_time or 0.0)):
            return
        now = self._clock.monotonic()
        cluster = None if sample.cluster_time is None else sample.cluster_time - now
        self._peers[member] = (PeerClock(sample.system_time - now, cluster), now)
        if not self._selector.is_established:
            # The first sample arrives in a Raft connection's handshake, so the time is set before any vote.
            self._decide(has_quorum=False)

    def _decide(self, *, has_quorum: bool) -> Readings:
        now = self._clock.monotonic()
        self._peers = {
            member: (clock, at) for member, (clock, at) in self._peers.items() if now - at < SAMPLE_TTL_SECONDS
        }
        managers = {self._node_id, *(member.node_id for member in self._peers)}
        offsets = agents.offsets if (agents := self._agents()) is not None else {}
        self._clock.now()  # updates `offset` if the system clock was adjusted slightly
        readings = Readings(
            cluster=self._clock.offset,
            system=wall_offset(self._clock.system),
            peers=[clock for clock, _ in self._peers.values()],
            workers=[offset for node_id, offset in offsets.items() if node_id not in managers],
            has_quorum=has_quorum,
        )
        agreement = self._selector.decide(readings, now=now)
        self._reference = agreement.reference
        if agreement.switch_to is not None:
            log.warning(
                "cluster time set to that of most machines", by_seconds=round(agreement.switch_to - readings.cluster)
            )
            self._clock.offset = agreement.switch_to
        return readings

    async def _avoid_leading_if_wrong(self, group: RaftGroup, skew: float) -> None:
        now, is_wrong = self._clock.monotonic(), not agree(skew, 0.0)
        group.yield_elections(is_wrong)
        if not is_wrong:
            if self._step_down_at is not None:
                log.info("this machine's clock agrees with the cluster again")
            self._step_down_at = None
        elif self._step_down_at is None:
            log.warning(f"this machine's clock is {describe_skew(skew)} the cluster's", remedy=CLOCK_REMEDY)
            self._step_down_at = now + STEP_DOWN_SECONDS
        elif now >= self._step_down_at and group.leadership.is_leader and (successor := self._successor(group)):
            log.warning("stepping down: this machine's clock is wrong", successor=successor.node_id)
            try:
                await group.transfer_leadership(successor)
            except SwarmError as error:
                log.warning("failed to hand over leadership", reason=error.message)
                self._step_down_at = now + STEP_DOWN_RETRY_SECONDS

    def _successor(self, group: RaftGroup) -> Member | None:
        """Return a voter whose clock is right. Without one, this manager remains leader and uses the cluster time."""
        assert self._reference is not None
        in_sync = {member.raft_id for member, (clock, _) in self._peers.items() if agree(clock.system, self._reference)}
        return next((member for member in group.members() if member.raft_id in in_sync & group.reachable()), None)
