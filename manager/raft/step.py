"""The Raft event loop step: tick the core, start the next journal write, and notify waiters. Nothing polls.

Every event (a message, a proposal, a finished write, a timer) schedules a step, and events in the same loop iteration
share one. fsync runs in a thread, so heartbeats continue while the disk is slow; messages that depend on it are held by
guard/gate.py. Any error here stops the member, through the engine's `fail`.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.histogram import Histogram
from pyswarm.manager.raft.addresses import AddressBook
from pyswarm.manager.raft.disk.journal import Staged
from pyswarm.manager.raft.disk.state import DiskState
from pyswarm.manager.raft.disk.thread import DiskThread
from pyswarm.manager.raft.group_view import GroupView
from pyswarm.manager.raft.guard.core import FAIL_REASON, LEADER, Core
from pyswarm.manager.raft.guard.guard import Guard
from pyswarm.manager.raft.guard.progress import COMMIT_UPDATE_SECONDS
from pyswarm.manager.raft.participation import Participation
from pyswarm.manager.raft.peer_timeouts import PeerTimeouts
from pyswarm.manager.raft.port import Leadership, Member, StateMachine
from pyswarm.manager.raft.proposals import Proposal, Proposals
from pyswarm.manager.raft.reads import Reads
from pyswarm.manager.raft.records.commands import decode_batch
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.manager.raft.snapshotting import Snapshotting
from pyswarm.manager.raft.transport import TlsTransport
from pyswarm.manager.raft.watchable import WatchableLeadership
from pyswarm.proto.errors import Internal, NotLeader, SwarmError

log = get_logger(__name__)

NO_LEADER = Leadership(term=0, leader=None, is_leader=False, is_ready=False)


@dataclass(frozen=True)
class Timings:
    """For metrics. All are measured on the event loop, so they include the wait for it."""

    commit: Histogram = field(default_factory=Histogram)
    """On a leader: from appending an entry until it is applied."""
    fsync: Histogram = field(default_factory=Histogram)
    """From starting a journal write until it is durable."""
    loop_lag: Histogram = field(default_factory=Histogram)
    """How late the heartbeat timer fires."""


class EngineStep:
    def __init__(
        self,
        *,
        own: Member,
        state: DiskState,
        machine: StateMachine,
        disk: DiskThread,
        settings: RaftSettings,
        clock: Clock,
        participation: Participation,
        fail: Callable[[BaseException], None],
    ) -> None:
        self._own = own
        self._state = state
        self._journal = state.journal
        self._machine = machine
        self._disk = disk
        self._settings = settings
        self._clock = clock
        self._participation = participation
        self._fail = fail
        self._loop = asyncio.get_running_loop()
        self.proposals = Proposals(settings.entry_bytes_max, settings.entry_proposals_max, settings.rules)
        self.reads = Reads(settings.rules)
        self.watchable = WatchableLeadership(NO_LEADER)
        self.timings = Timings()
        self.peer_timeouts = PeerTimeouts()
        self.is_transferring_leadership = False
        """While leadership is being transferred, nothing is appended to the log."""
        self._barrier_index = 0
        self._must_tick = True
        self._is_flushing = False
        self._next: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._due_at = inf
        self._round_to_confirm = 0
        """The heartbeat round begun after a stall, during which another leader may have been elected."""
        self._commit_timer: asyncio.TimerHandle | None = None
        self._core: Core
        self._guard: Guard
        self._transport: TlsTransport
        self._addresses: AddressBook
        self._group_view: GroupView
        self._snapshots: Snapshotting

    def attach(
        self,
        *,
        core: Core,
        guard: Guard,
        transport: TlsTransport,
        addresses: AddressBook,
        group_view: GroupView,
        snapshots: Snapshotting,
    ) -> None:
        self._core, self._guard, self._transport = core, guard, transport
        self._addresses, self._group_view, self._snapshots = addresses, group_view, snapshots

    # -- scheduling

    def begin(self) -> None:
        """Take the first step, and one every half heartbeat from then on."""
        self.run_once()
        self._on_timer()

    def wake(self) -> None:
        """Schedule a full step after the current callbacks. Multiple calls result in one step."""
        self._must_tick = True
        self.schedule()

    def schedule(self) -> None:
        """Like `wake`, but without a tick: the step only appends and sends queued proposals."""
        if self._next is None and not self._participation.is_down:
            self._next = self._loop.call_soon(self.run_once)

    def _on_timer(self, due_at: float | None = None) -> None:
        if self._participation.is_down:
            return
        now = self.check_for_stall()
        if due_at is not None:  # not `_due_at`, which a stall resets
            self.timings.loop_lag.observe(max(0.0, now - due_at))
        pause = self._settings.heartbeat_seconds / 2
        self._timer, self._due_at = self._loop.call_later(pause, self._on_timer, now + pause), now + pause
        self.proposals.expire(now)
        if self._round_to_confirm and self._guard.confirmed_round < self._round_to_confirm:
            self._guard.begin_round()  # the previous round may have been lost with its stream
        self.wake()

    def check_for_stall(self) -> float:
        """Return the current time, and extend the timeouts for peers if this member was stalled.

        The process may have been descheduled, or the event loop blocked. Messages from that period are still unread, or
        were never sent because the whole machine was paused. An election would only make things worse.
        """
        now = self._clock.monotonic()
        late = now - self._due_at
        if late > self._settings.heartbeat_seconds:
            self._due_at = now
            self._guard.discount_stall(late, now)
            self.peer_timeouts.discount_stall(late)
            # Keep an earlier round: if every loop iteration is slow, the latest one is never confirmed in time.
            if self._core.is_leader and not self._round_to_confirm:
                self._round_to_confirm = self._guard.begin_round()
        return now

    def end(self) -> None:
        """Take no further step."""
        for handle in (self._next, self._timer, self._commit_timer):
            if handle is not None:
                handle.cancel()

    # -- the step

    def run_once(self) -> None:
        self._next = None
        if self._participation.is_down:
            return
        try:
            if self._must_tick:
                self._must_tick = False
                self._tick()
            else:
                self._submit_waiting()
                self.flush()
                self._transport.flush()
        except Exception as error:  # noqa: BLE001 - any error must stop this member
            self._fail(error)

    def _tick(self) -> None:
        self._guard.tick(self.check_for_stall())
        if self._may_tick:
            if self.watchable.current.is_ready and self._core.is_leader:
                self._addresses.propose_pending()
            self._core.doTick(0.0)
        self._submit_waiting()
        if self.reads.are_waiting:
            self.reads.begin(self._guard)
        self._check_members()
        self.flush()
        self._transport.flush()
        self._snapshots.begin_if_due()
        self._notify()
        self._schedule_commit_update()

    @property
    def _may_tick(self) -> bool:
        """Whether the core may tick.

        A sole member commits whatever is in its log, so it must wait until the log is durable. A member that is
        installing a snapshot must not apply entries, because the state machine may already be past them.
        """
        if self._guard.is_installing:
            return False
        return self._journal.durable_position == self._journal.position or bool(self._core.otherNodes)

    def _check_members(self) -> None:
        """Stop this member if the core and the log disagree about the membership."""
        members = self._state.members
        if not members.has_changed() or self._guard.needs_first_snapshot:
            return
        logged = set(members.present()) - {self._own.raft_id}
        core = {node.id for node in self._core.otherNodes}
        if logged != core:
            raise Internal(f"the core's members {sorted(core)} are not the log's {sorted(logged)}")
        self._addresses.log_changed()

    # -- proposals in, outcomes out

    def enqueue_proposal(self, payload: bytes, timeout_seconds: float) -> "asyncio.Future[tuple[int, bytes]]":
        """Queue `payload` and return a future for its outcome. The caller has checked that this member may propose.

        If the caller cancels the future before submission, the payload is never submitted.
        """
        outcome: asyncio.Future[tuple[int, bytes]] = self._loop.create_future()
        self.proposals.waiting.append(Proposal(payload, outcome, self._clock.monotonic() + timeout_seconds))
        self.schedule()
        return outcome

    def _submit_waiting(self) -> None:
        if not self._core.is_leader or self.is_transferring_leadership or not self._may_tick:
            return
        if self._round_to_confirm and self._guard.confirmed_round >= self._round_to_confirm:
            self._round_to_confirm = 0
        if self.proposals.waiting and self._has_majority():
            for batch in self.proposals.next_batches():
                on_done = partial(self._entry_done, batch, self._clock.monotonic())
                self._core.submit([p.payload for p in batch], on_done)
        self._core.take_commands()

    def _has_majority(self) -> bool:
        """Whether this leader can expect a new entry to be committed.

        If not, proposals wait until the followers respond again, or until this member steps down and rejects them.
        """
        return not self._round_to_confirm and self._group_view.hears_majority()

    def apply(self, index: int, command: bytes) -> tuple[int, list[bytes]]:
        """Apply a committed entry to the state machine. This is the core's `Apply` callback."""
        apply = self._machine.apply
        return index, [apply(index, payload) for payload in decode_batch(command)]

    def _entry_done(self, batch: list[Proposal], submitted_at: float, result: Any, reason: int) -> None:
        if reason == FAIL_REASON.SUCCESS:
            self.timings.commit.observe(self._clock.monotonic() - submitted_at)
            index, results = result
            self.proposals.committed(batch, index, results)
        else:
            self.proposals.not_proposed(batch, self.not_leader)

    # -- the disk

    def flush(self) -> None:
        """Write the staged entries. If a write is in flight, they are written after it."""
        if not self._is_flushing and self._journal.is_staged:
            self._is_flushing = True
            staged = self._journal.take()
            on_done = partial(self._flushed, staged, self._clock.monotonic())
            self._disk.append(self._state.wal, staged.content, staged.mark, on_done)

    def _flushed(self, staged: Staged, started_at: float, error: BaseException | None) -> None:
        self._is_flushing = False
        if self._participation.fault is not None:
            return
        if error is not None:
            self._fail(Internal(f"failed to write the journal: {error}", remedy="Check the disk and its free space."))
            return
        self._journal.mark_durable(staged)
        if self._participation.is_closed:
            return
        now = self._clock.monotonic()
        self.timings.fsync.observe(now - started_at)
        try:
            self._guard.durable(now)
            self.flush()
            self._transport.flush()
        except Exception as failure:  # noqa: BLE001 - any error must stop this member
            self._fail(failure)
            return
        if self._guard.may_commit or not self._core.otherNodes:
            # Local durability can advance the commit index only on a leader or a sole member.
            self.wake()

    # -- leadership

    def state_changed(self, new: int) -> None:
        """The core became follower, candidate or leader."""
        self._round_to_confirm = 0
        if new == LEADER:
            # The core writes its barrier entry next. Once that is applied here, so are all earlier entries.
            self._barrier_index = self._journal.last_index + 1
            log.info("elected", term=self._guard.term)
        else:
            error = self.not_leader()
            self.proposals.leadership_lost(error.leader)
            self.reads.refuse(error)

    def not_leader(self) -> NotLeader:
        leader = self._group_view.remote_leader()
        return NotLeader(leader=leader.node_id if leader is not None else "")

    def fail_pending(self, error: SwarmError) -> None:
        self.proposals.leadership_lost("")
        self.reads.refuse(error)

    def _notify(self) -> None:
        """Publish leadership changes, and complete confirmed reads."""
        is_leader = self._core.is_leader
        published = self.watchable.current
        # A leader that is ready stays ready for its whole term.
        if not (is_leader and published.is_ready and published.term == self._journal.term):
            leader = self._group_view.leader()
            is_ready = is_leader and self._core.raftLastApplied >= self._barrier_index
            if self.watchable.publish(Leadership(self._journal.term, leader, is_leader, is_ready)):
                log.info("leadership", term=self._journal.term, leader=leader.node_id if leader else "", ready=is_ready)
        if self.reads.are_waiting:
            confirmed = self._guard.confirmed_round if is_leader else 0
            self.reads.settle(confirmed=confirmed, applied=self._snapshots.applied_index)

    # -- sending the commit index when no new entry carries it

    def _schedule_commit_update(self) -> None:
        if self._commit_timer is None and self._guard.has_commit_update:
            self._commit_timer = self._loop.call_later(COMMIT_UPDATE_SECONDS * 1.1, self._send_commit_update)

    def _send_commit_update(self) -> None:
        self._commit_timer = None
        if self._participation.is_down:
            return
        try:
            self._guard.send_commit_update(self._clock.monotonic())
            self._schedule_commit_update()
        except Exception as error:  # noqa: BLE001 - any error must stop this member
            self._fail(error)
