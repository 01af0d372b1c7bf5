"""The Raft engine: the production implementation of `port.Consensus`.

Combines, on one event loop, the PySyncObj core behind its guard, the journal with its disk thread, the streams to the
other members, and the callers that propose and read. This module builds, starts and stops the parts, and routes network
events and calls to them:

    step.py                 the event loop step: tick, write, notify
    snapshotting.py         writing and installing snapshots
    leader_operations.py    linearizable reads and leadership transfer
    conf_changes.py         adding and removing members
    addresses.py            the members' addresses, and finding those that have moved
    group_view.py           this member's view of its peers and the leader
    participation.py        whether this member is running, closed, failed or removed

A member that can no longer trust its journal, log or core stops at once and sends nothing further, and `run` raises the
error. A member that a peer rejects because its node was removed from the cluster stops participating permanently,
across restarts: `run` continues, and every call fails with a remedy.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.common.log import get_logger
from pyswarm.manager.raft.addresses import AddressBook
from pyswarm.manager.raft.conf_changes import ConfChanger
from pyswarm.manager.raft.disk.files import REAL_DISK, Disk
from pyswarm.manager.raft.disk.snapshots import SnapshotHeader, SnapshotWriter
from pyswarm.manager.raft.disk.state import DiskState, has_journal, has_state, open_state
from pyswarm.manager.raft.disk.thread import DiskThread
from pyswarm.manager.raft.group_view import GroupView
from pyswarm.manager.raft.guard.core import PLACEHOLDER_NODE, Core, RaftNode, core_configuration
from pyswarm.manager.raft.guard.guard import Guard
from pyswarm.manager.raft.leader_operations import LeaderOperations
from pyswarm.manager.raft.participation import Participation
from pyswarm.manager.raft.port import Leadership, Member, StateMachine
from pyswarm.manager.raft.records.codec import BadMessage, Message, PeerAddresses
from pyswarm.manager.raft.records.rules import disabled_rules
from pyswarm.manager.raft.records.settings import RaftSettings, TlsProvider
from pyswarm.manager.raft.snapshotting import Snapshotting
from pyswarm.manager.raft.status import MemberReport
from pyswarm.manager.raft.step import NO_LEADER, EngineStep, Timings
from pyswarm.manager.raft.transport import CheckTime, ClockExchange, TlsTransport, check_system_time
from pyswarm.manager.sealing.sealer import KeysUnchanged, Sealer
from pyswarm.proto.errors import (
    DISK_FULL_REMEDY,
    Internal,
    InvalidArgument,
    NodeRemoved,
    OutcomeUnknown,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)

__all__ = ["RaftEngine", "RaftSettings", "TlsProvider"]

log = get_logger(__name__)


class RaftEngine:
    """Implements `port.Consensus`.

    Lifecycle: `await open(...)`, then `run()` in a task of the caller's TaskGroup, then `close()`.
    """

    @staticmethod
    def has_state(directory: Path) -> bool:
        """Whether `directory` holds a group's state: if not, this manager must be admitted by the others first."""
        return has_state(directory)

    @staticmethod
    def has_journal(directory: Path) -> bool:
        """Whether a member has run in `directory`. A member whose journal is gone must never reuse its raft id."""
        return has_journal(directory)

    @classmethod
    async def open(
        cls,
        *,
        member: Member,
        members: Sequence[Member],
        state_machine: StateMachine,
        directory: Path,
        sealer: Sealer,
        tls: TlsProvider,
        listen: tuple[str, int],
        cluster_id: str,
        settings: RaftSettings,
        clock: Clock = SYSTEM_CLOCK,
        entropy: Entropy = SYSTEM_ENTROPY,
        storage: Disk = REAL_DISK,
        is_removed: Callable[[str], bool] = lambda _: False,
        check_time: CheckTime = check_system_time,
        clocks: ClockExchange | None = None,
        hints: Sequence[str] = (),
    ) -> "RaftEngine":
        """Read the disk, restore `state_machine`, and bind the raft port. Nothing is sent before `run`.

        `members` is used only if there is no state on disk. `(member,)` bootstraps the first manager of a cluster. Any
        other value (empty, or the existing members) creates a member that waits for `add_member` on the leader; it must
        be running by then, because the leader catches it up first. `is_removed` returns whether a node's certificates
        are blacklisted, `check_time` rejects certificates outside their validity period, and `clocks` receives the
        other members' clock samples. `hints` are API addresses at which to look for members that have moved.

        Raises:
            InvalidArgument: the settings disable a safety rule, which only simulations may do.
            JournalDamaged, RaftSnapshotDamaged, SealBroken: the data on disk is corrupt; includes a remedy.
            Unavailable: the port is in use.
        """
        if disabled := disabled_rules(settings.rules):
            raise InvalidArgument(f"a manager cannot run without the rules {', '.join(disabled)}")
        disk = DiskThread()
        try:
            loop = asyncio.get_running_loop()
            state = await loop.run_in_executor(
                disk,
                lambda: open_state(
                    directory, sealer=sealer, member=member, members=members, machine=state_machine,
                    settings=settings, entropy=entropy, disk=storage,
                ),
            )  # fmt: skip
            engine = cls(
                member=member, state=state, state_machine=state_machine, disk=disk, settings=settings,
                clock=clock, entropy=entropy,
            )  # fmt: skip
            transport = TlsTransport(
                member=member, cluster_id=cluster_id, tls=tls, listen=listen, handler=engine, entropy=entropy,
                timeouts=engine._step.peer_timeouts, is_removed=is_removed, check_time=check_time, clocks=clocks,
            )  # fmt: skip
            await transport.bind()
            engine._assemble(transport, hints)
        except BaseException:
            disk.shutdown(wait=False)
            raise
        log.info("raft opened", member=member.raft_id, index=engine.applied_index, last=state.journal.last_index)
        return engine

    def __init__(
        self,
        *,
        member: Member,
        state: DiskState,
        state_machine: StateMachine,
        disk: DiskThread,
        settings: RaftSettings,
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        """Do not call directly: use `open`."""
        self._self = member
        self._state = state
        self._journal = state.journal
        self._disk = disk
        self._settings = settings
        self._clock = clock
        self._entropy = entropy
        self._loop = asyncio.get_running_loop()
        self._participation = Participation(state.removed_by)
        self._step = EngineStep(
            own=member, state=state, machine=state_machine, disk=disk, settings=settings, clock=clock,
            participation=self._participation, fail=self._fail,
        )  # fmt: skip
        self._snapshots = Snapshotting(
            state=state, machine=state_machine, disk=disk, settings=settings, clock=clock,
            participation=self._participation, wake=self._step.wake, fail=self._fail,
        )  # fmt: skip
        self._stopped: asyncio.Future[None] | None = None
        self._is_stopped = False
        self._stopping = asyncio.Lock()
        self._transport: TlsTransport
        self._guard: Guard
        self._core: Core
        self._addresses: AddressBook
        self._group_view: GroupView
        self._leader_operations: LeaderOperations
        self._conf_changer: ConfChanger

    def _assemble(self, transport: TlsTransport, hints: Sequence[str] = ()) -> None:
        member, state, settings, snapshots = self._self, self._state, self._settings, self._snapshots
        others = [RaftNode(m) for m in state.members.present().values() if m.raft_id != member.raft_id]
        nodes = others or ([] if self.is_voter() else [PLACEHOLDER_NODE])
        self._transport = transport
        self._guard = guard = Guard(
            own_id=member.raft_id, nodes=nodes, journal=self._journal, network=transport, host=self,
            snapshots=state.snapshots, settings=settings, now=self._clock.monotonic(), entropy=self._entropy,
        )  # fmt: skip
        configuration = core_configuration(
            settings=settings,
            journal=self._journal,
            marker=str(state.marker),
            serializer=snapshots.job.serialize,
            serialize_checker=snapshots.job.check,
            deserializer=snapshots.job.deserialize,
            on_state_changed=self._on_state_changed,
        )
        self._core = core = Core(member, nodes, configuration=configuration, transport=guard, apply=self._step.apply)
        self._addresses = AddressBook(
            own=member, members=state.members, links=transport, submit=core.submit_move, hints=hints
        )
        self._group_view = GroupView(
            member, state=state, guard=guard, core=core, addresses=self._addresses, settings=settings, clock=self._clock
        )
        snapshots.attach(core, guard)
        self._step.attach(
            core=core, guard=guard, transport=transport, addresses=self._addresses, group_view=self._group_view,
            snapshots=snapshots,
        )  # fmt: skip
        self._leader_operations = LeaderOperations(
            step=self._step, core=core, journal=self._journal, group_view=self._group_view, snapshots=snapshots,
            settings=settings, participation=self._participation,
        )  # fmt: skip
        self._conf_changer = ConfChanger(
            self._leader_operations, own_id=member.raft_id, members=state.members, guard=guard, core=core,
            transport=transport, timeouts=self._step.peer_timeouts, rules=settings.rules,
        )  # fmt: skip
        guard.attach(core, needs_first_snapshot=state.header is None)
        for node in others:
            transport.add_peer(node.member)

    def _on_state_changed(self, _old: int, new: int) -> None:
        self._guard.state_changed(new)
        self._conf_changer.leadership_changed()
        self._addresses.leadership_changed()
        self._step.state_changed(new)

    # -- lifecycle

    async def run(self) -> None:
        """Participate until `close`, owning every task. Raises the error if this member has to stop."""
        self._stopped = self._loop.create_future()
        if self._participation.is_closed:
            return
        failure: BaseException | None = None
        try:
            async with asyncio.TaskGroup() as group:
                if self._participation.removal is not None:
                    log.error("this manager takes no part in consensus", reason=str(self._participation.removal))
                    self._transport.close()
                    await self._stopped
                    return
                streams = group.create_task(self._transport.run(), name="raft-streams")
                discovery = group.create_task(self._addresses.run(), name="raft-discovery")
                self._step.begin()
                await self._stopped
                streams.cancel()
                discovery.cancel()
        except* SwarmError as errors:
            failure = errors.exceptions[0]
        finally:
            await self._stop()
        if failure is not None:
            raise failure from failure.__cause__

    async def close(self) -> None:
        """Stop participating, then flush and close the journal. Idempotent."""
        if self._participation.is_closed:
            return
        self._participation.close()
        if self._stopped is not None and not self._stopped.done():
            self._stopped.set_result(None)
        await self._stop()

    async def _stop(self) -> None:
        """Shutdown shared by `run` and `close`; runs once."""
        async with self._stopping:
            if not self._is_stopped:
                self._is_stopped = True
                await self._stop_once()

    async def _stop_once(self) -> None:
        self._participation.close()
        self._step.end()
        self._transport.close()
        self._fail_pending(Unavailable("this manager is shutting down"))
        self._step.watchable.close()
        self._addresses.watchable.close()
        await self._snapshots.until_installed()
        # Afterwards, the outcome of the in-flight write is known.
        await self._disk.drain()
        self._guard.destroy()
        await self._snapshots.settle()
        if self._participation.fault is None and self._journal.is_staged:
            last = self._journal.take()
            await self._loop.run_in_executor(self._disk, self._state.wal.append, last.content, last.mark)
        await self._loop.run_in_executor(self._disk, self._state.wal.close)
        self._disk.shutdown(wait=False)
        self._snapshots.close()

    def _fail(self, error: BaseException) -> None:
        """Stop at once, without sending any further message."""
        if self._participation.fault is not None:
            return
        self._participation.fail(error)
        log.error("consensus has failed on this manager; shutting down", reason=str(error))
        self._transport.close()
        self._fail_pending(OutcomeUnknown(f"consensus has failed on this manager: {error}"))
        if self._stopped is not None and not self._stopped.done():
            failure = error if isinstance(error, SwarmError) else Internal(f"consensus has failed: {error!r}")
            failure.__cause__ = error if failure is not error else error.__cause__
            self._stopped.set_exception(failure)

    def _fail_pending(self, error: SwarmError) -> None:
        self._step.fail_pending(error)
        self._conf_changer.leadership_changed()

    @property
    def removal(self) -> NodeRemoved | None:
        """The error to report, once this member has learned that its node was removed."""
        return self._participation.removal

    @property
    def timings(self) -> Timings:
        return self._step.timings

    # -- guard.Host

    def is_voter(self) -> bool:
        return self._state.header is not None and self._self.raft_id in self._state.members.present()

    def install(self, header: SnapshotHeader, writer: SnapshotWriter) -> None:
        self._snapshots.install(header, writer)

    def run_in_thread(self, work: Callable[[], None]) -> None:
        self._snapshots.read(work)

    def replace_snapshot(self, error: Exception) -> None:
        self._snapshots.replace(error)

    def was_removed(self, raft_id: str) -> bool:
        return self._state.members.was_removed(raft_id)

    # -- transport.LinkHandler

    def admit(self, member: Member) -> str:
        existing = self._state.members.known(member.raft_id)
        if existing is not None and existing.node_id != member.node_id:
            return f"the raft id {member.raft_id} belongs to node {existing.node_id}, not {member.node_id}"
        if self._state.members.was_removed(member.raft_id):
            return f"node {member.node_id} was removed from the managers"
        self._addresses.record_advertised(member)
        self._step.wake()
        return ""

    def received(self, member: Member, message: Message) -> None:
        if self._participation.is_down:
            return
        try:
            # After a stall, a pre-vote request may be read before the leader's messages.
            is_due = self._guard.receive(member, message, self._step.check_for_stall())
            self._conf_changer.on_contact(member.raft_id)
            # Flush first, so that a follower acknowledges before it applies earlier entries, and the leader can go on.
            self._step.flush()
            if is_due:
                self._step.wake()
        except BadMessage:
            raise
        except Exception as error:  # noqa: BLE001 - any error must stop this member
            self._fail(error)

    def received_addresses(self, member: Member, addresses: PeerAddresses) -> None:
        self._addresses.record_shared(member, addresses)

    def link_up(self, raft_id: str) -> None:
        self._guard.link_up(raft_id)
        self._conf_changer.on_contact(raft_id)
        self._step.wake()

    def link_down(self, raft_id: str) -> None:
        self._guard.link_down(raft_id, self._clock.monotonic())
        self._step.wake()

    def on_removed(self, by: Member) -> None:
        if self._participation.is_down:
            return
        self._participation.remove(by.node_id)
        log.error("this manager no longer takes part in Raft consensus", reason=str(self._participation.removal))
        self._transport.close()
        self._step.end()
        self._fail_pending(self._participation.down_error())
        self._step.watchable.publish(NO_LEADER)
        # Persist it: at the next start, there may be no peer to repeat the notice.
        self._state.note_removal(by.node_id)

    # -- port.Consensus: state

    @property
    def self_member(self) -> Member:
        return self._self

    @property
    def leadership(self) -> Leadership:
        return self._step.watchable.current

    @property
    def applied_index(self) -> int:
        return self._snapshots.applied_index

    def members(self) -> tuple[Member, ...]:
        return self._group_view.members()

    def advertised_members(self) -> tuple[Member, ...]:
        """Return the voters with their most recent addresses, which the log lacks while there is no quorum."""
        return tuple(self._addresses.find(member.raft_id) or member for member in self.members())

    def reachable(self) -> frozenset[str]:
        return self._group_view.reachable()

    def report(self) -> MemberReport:
        """Return this member's report for `pyswarm raft status`. Needs no disk or network I/O.

        Raises NodeRemoved if the node was removed.
        """
        if self._participation.removal is not None:
            raise self._participation.removal
        return self._group_view.report(self.applied_index)

    def watch_members(self) -> AsyncIterator[tuple[Member, ...]]:
        """Yield the current voters, sorted by raft id, at once and whenever they or their addresses change."""
        return self._addresses.watchable.watch()

    def watch_leadership(self) -> AsyncIterator[Leadership]:
        return self._step.watchable.watch()

    # -- port.Consensus: operations

    async def propose(self, payload: bytes, *, timeout_seconds: float = 10.0) -> tuple[int, bytes]:
        """Proposals that share an entry have the same index, and are applied in order."""
        if len(payload) > self._settings.payload_bytes_max:
            raise InvalidArgument(
                f"a write of {len(payload)} bytes exceeds the limit of {self._settings.payload_bytes_max}",
                remedy="Split it into several writes.",
            )
        step = self._step
        if self._participation.is_down or not self._core.is_leader:
            self._leader_operations.require_leader()
        if len(step.proposals.waiting) >= self._settings.proposals_max:
            raise Unavailable("too many writes are waiting", remedy="The managers are overloaded: try again later.")
        return await step.enqueue_proposal(payload, timeout_seconds)

    async def read_barrier(self, *, timeout_seconds: float = 5.0) -> int:
        return await self._leader_operations.read_barrier(timeout_seconds)

    async def transfer_leadership(self, to: Member | None = None) -> None:
        """Transfer leadership to `to`, or to any member. Raises the same errors as `LeaderOperations.hand_over`."""
        await self._leader_operations.hand_over(to)

    async def replace_links(self, is_trusted: Callable[[bytes], bool]) -> None:
        """Reconnect after a change of the certificate or the roots. See `TlsTransport.replace_links`."""
        await self._transport.replace_links(is_trusted)

    def yield_elections(self, should_yield: bool) -> None:
        """If `should_yield`, delay this member's campaigns so that the others get elected first."""
        self._guard.yield_elections(should_yield)

    async def bring_up_to_date(self, member: Member) -> None:
        await self._conf_changer.bring_up_to_date(member)

    async def add_member(self, member: Member) -> None:
        await self._conf_changer.add(member)

    async def remove_member(self, raft_id: str) -> None:
        await self._conf_changer.remove(raft_id)

    async def rotate_key(self) -> int:
        """Encrypt this member's journal and snapshots with a new data key from now on.

        A snapshot follows as soon as a new entry is applied. Returns how many older keys remain; each is kept until
        later snapshots have replaced all files encrypted with it.

        Raises:
            ResourceExhausted: the key could not be written; nothing has changed.
            Unavailable: this member has stopped, or stops now because its disk failed while writing the key.
        """
        if self._participation.is_down:
            raise self._participation.down_error()
        try:
            await self._loop.run_in_executor(self._disk, self._state.rotate_key)
        except KeysUnchanged as error:
            raise ResourceExhausted(f"failed to write the data key: {error}", remedy=DISK_FULL_REMEDY) from error
        except OSError as error:
            # It is unknown which key is on disk, so nothing more may be encrypted.
            self._fail(Internal(f"failed to write the data key: {error}", remedy="Check the disk and its free space."))
            raise self._participation.down_error() from error
        self._snapshots.request()
        self._step.wake()
        log.info("data key rotated", older=self._state.older_keys)
        return self._state.older_keys
