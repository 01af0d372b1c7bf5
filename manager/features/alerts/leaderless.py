"""Report a missing leader from a manager's own copy of the store, and later report the leader's return.

Nothing can be written to the store without a leader, so each manager records in a file what it has sent.
"""

import asyncio
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import CLUSTER, new_alert
from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.failures import failure_cause
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.features.alerts import delivery
from pyswarm.manager.features.alerts.delivery import DeliveryResult
from pyswarm.manager.features.alerts.firing import FiringAlert
from pyswarm.manager.features.alerts.incidents import destination_key, incident_of
from pyswarm.manager.features.alerts.messages import compose
from pyswarm.manager.features.alerts.notifier import RETRY, Deliver
from pyswarm.manager.features.alerts.outbox import REMINDER_SECONDS, Notice, NoticeKind
from pyswarm.manager.features.alerts.silences import silenced_until
from pyswarm.manager.raft.port import Consensus, Member
from pyswarm.manager.raft.records.membership import majority
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.notifications import Destination

log = get_logger(__name__)

FILE_NAME: Final = "outage.json"
POLL_SECONDS: Final = 5.0
NO_LEADER_SECONDS: Final = 60.0
STABLE_SECONDS: Final = 30.0
"""How long a leader must have been back before the outage ends."""

TURN_SECONDS: Final = 900.0
"""The extra wait for each reachable manager with a lower raft id. That one sends first, but may be unable to."""


class Outage(Struct, frozen=True, omit_defaults=True):
    """Destinations are given by `destination_key`."""

    alert: Alert
    ended_at: float = 0.0
    notified_at: Mapping[str, float] = {}
    unreached: frozenset[str] = frozenset()
    """The destinations to which every attempt has failed."""


class LeaderlessNotifier:
    def __init__(
        self, *, store: Store, consensus: Consensus, clock: Clock, directory: Path, deliver: Deliver = delivery.deliver
    ) -> None:
        self._store = store
        self._consensus = consensus
        self._clock = clock
        self._file = directory / FILE_NAME
        self._deliver = deliver
        self._outage = _read_outage(self._file)
        self._failure_counts: dict[str, int] = {}
        self._retry_at: dict[str, float] = {}

    async def run(self) -> None:
        """Return when the last destination has been removed."""
        had_leader, changed_at = True, self._clock.monotonic()
        while self._store.view.count("destination"):
            if had_leader != (has_leader := self._consensus.leadership.leader is not None):
                had_leader, changed_at = has_leader, self._clock.monotonic()
            saved_outage = self._outage
            self._observe(has_leader, self._clock.monotonic() - changed_at)
            # Send nothing between the election of a leader and the end of STABLE_SECONDS.
            if self._outage is not None and (self._outage.ended_at or not has_leader):
                await self._send_due_messages(self._outage)
            if self._outage != saved_outage:
                await asyncio.to_thread(_write_outage, self._file, self._outage)
            await asyncio.sleep(POLL_SECONDS)

    def _observe(self, has_leader: bool, unchanged_seconds: float) -> None:
        outage, now = self._outage, self._clock.now()
        if has_leader:
            if outage is not None and not outage.ended_at and unchanged_seconds >= STABLE_SECONDS:
                self._outage = replace(outage, ended_at=now - unchanged_seconds)
            return
        own, members, reachable = self._consensus.self_member, self._consensus.members(), self._consensus.reachable()
        if own.raft_id not in {member.raft_id for member in members}:
            return  # a removed manager hears from no leader
        turn = sum(raft_id < own.raft_id for raft_id in reachable)
        if (outage is None or outage.ended_at) and unchanged_seconds >= NO_LEADER_SECONDS + turn * TURN_SECONDS:
            alert = no_leader_alert(self._store.view, own, members, reachable, since=now - unchanged_seconds)
            self._outage = Outage(alert) if outage is None else replace(outage, alert=alert, ended_at=0.0)

    async def _send_due_messages(self, outage: Outage) -> None:
        snapshot, now = self._store.view, self._clock.now()
        is_finished = bool(outage.ended_at)
        async with asyncio.TaskGroup() as group:
            for destination in snapshot.all(Destination):
                if (notice := outage_notice(snapshot, outage, destination, now=now)) is not None:
                    is_finished = False
                    if self._clock.monotonic() >= self._retry_at.get(destination_key(destination), float("-inf")):
                        group.create_task(self._send(snapshot, destination, notice), name="notification")
        if is_finished:
            self._outage = None

    async def _send(self, snapshot: Snapshot, destination: Destination, notice: Notice) -> None:
        key = destination_key(destination)
        try:
            result = await self._deliver(destination, compose(snapshot, [notice]))
        except Exception as error:
            log.exception("failed to send a notification", destination=destination.id)
            result = DeliveryResult(failure_cause(error))
        outage = self._outage
        assert outage is not None
        if result.error:
            log.warning("failed to deliver a notification; retrying", destination=destination.id, reason=result.error)
            failure_count = self._failure_counts.get(key, 0)
            self._failure_counts[key] = failure_count + 1
            self._retry_at[key] = self._clock.monotonic() + RETRY.delay_seconds(failure_count, 0.5)
            self._outage = replace(outage, unreached=outage.unreached | {key})
            return
        self._failure_counts.pop(key, None)
        times = {other: time for other, time in outage.notified_at.items() if other != key}
        if not outage.ended_at:
            times[key] = self._clock.now()
        self._outage = replace(outage, notified_at=times, unreached=outage.unreached - {key})


def no_leader_alert(
    snapshot: Snapshot, own: Member, members: Collection[Member], reachable: Collection[str], *, since: float
) -> Alert:
    own_name = name_of_node(snapshot, own.node_id)
    cause = f"manager {own_name} reaches {len(reachable)} of {len(members)} managers"
    cause += f", and a quorum needs {majority(len(members))}."
    if unreachable := sorted(name_of_node(snapshot, m.node_id) for m in members if m.raft_id not in reachable):
        cause += f" Unreachable: {', '.join(unreachable)}. If only {own_name} is cut off, they may have a leader."
    return new_alert("PyswarmNoLeader", CLUSTER, cause=cause, since=since)


def outage_notice(snapshot: Snapshot, outage: Outage, destination: Destination, *, now: float) -> Notice | None:
    """Return what the destination has yet to hear of the outage."""
    key, alert = destination_key(destination), outage.alert
    incident = replace(incident_of(alert), ended_at=outage.ended_at)
    if outage.ended_at:
        if key in outage.notified_at:
            return Notice(NoticeKind.RESOLVED, incident, is_due=True)
        return Notice(NoticeKind.MISSED, incident, is_due=True) if key in outage.unreached else None
    if not destination.accepts(alert.severity) or silenced_until(snapshot, alert, now=now):
        return None
    if key in outage.notified_at and abs(now - outage.notified_at[key]) < REMINDER_SECONDS:
        return None
    kind = NoticeKind.REMINDER if key in outage.notified_at else NoticeKind.FIRING
    return Notice(kind, incident, is_due=True, alerts=(FiringAlert(alert, alert.since),))


def _read_outage(file: Path) -> Outage | None:
    try:
        return msgspec.json.decode(file.read_bytes(), type=Outage)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.warning("failed to read the record of the last outage; ignoring it", file=str(file), reason=str(error))
        return None


def _write_outage(file: Path, outage: Outage | None) -> None:
    try:
        if outage is None:
            file.unlink(missing_ok=True)
        else:
            atomic_write(file, msgspec.json.encode(outage), sync=Sync.FULL, mode=0o600)
    except OSError as error:
        # A full disk may be why there is no leader. The record in memory serves until a restart.
        log.warning("failed to record the outage; a restart may repeat its message", file=str(file), reason=str(error))
