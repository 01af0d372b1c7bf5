"""Leader-only operations other than writes: linearizable reads and leadership transfer.

Also the leader and quorum checks, whose errors include a remedy. Membership changes are in conf_changes.py.
"""

import asyncio
from contextlib import suppress

from pyswarm.manager.raft.disk.journal import Journal
from pyswarm.manager.raft.group_view import GroupView
from pyswarm.manager.raft.guard.core import Core, RaftNode
from pyswarm.manager.raft.participation import Participation
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.manager.raft.snapshotting import Snapshotting
from pyswarm.manager.raft.step import EngineStep
from pyswarm.proto.errors import FailedPrecondition, NotLeader, Unavailable


class LeaderOperations:
    """Implements `conf_changes.LeaderChecks`."""

    def __init__(
        self,
        *,
        step: EngineStep,
        core: Core,
        journal: Journal,
        group_view: GroupView,
        snapshots: Snapshotting,
        settings: RaftSettings,
        participation: Participation,
    ) -> None:
        self._step = step
        self._core = core
        self._journal = journal
        self._group_view = group_view
        self._snapshots = snapshots
        self._settings = settings
        self._participation = participation

    # -- preconditions

    @property
    def is_down(self) -> bool:
        return self._participation.is_down

    def require_leader(self) -> None:
        """Raise NotLeader, or the reason why this member has stopped participating."""
        if self._participation.is_down:
            raise self._participation.down_error()
        if not self._core.is_leader:
            raise self.not_leader()

    def require_quorum(self, *, check_majority: bool = True) -> None:
        """Raise unless this member leads and, if `check_majority` is set, can reach a majority."""
        self.require_leader()
        self._step.check_for_stall()
        if check_majority and not self._group_view.hears_majority():
            raise Unavailable(
                "no quorum: a majority of the managers is unreachable",
                remedy="Bring managers back; running tasks are not affected.",
            )

    def not_leader(self) -> NotLeader:
        return self._step.not_leader()

    def reachable(self) -> frozenset[str]:
        return self._group_view.reachable()

    def wake(self) -> None:
        self._step.wake()

    # -- reads

    async def read_barrier(self, timeout_seconds: float) -> int:
        """Implements `Consensus.read_barrier`."""
        self.require_leader()
        reads = self._step.reads
        read = reads.add()
        self.wake()
        try:
            async with asyncio.timeout(timeout_seconds):
                if self._settings.rules.ready_before_reads:
                    await self.until_ready()
                reads.set_index(read, int(self._core.raftCommitIndex))
                self.wake()
                return await read.outcome
        except TimeoutError as error:
            raise Unavailable(
                f"no majority confirmed within {timeout_seconds:g} s that this manager is still the leader"
            ) from error
        finally:
            reads.drop(read)

    async def until_ready(self) -> None:
        if self._step.watchable.current.is_ready:
            # Fast path: a watch costs as much as the rest of a read.
            return
        async for leadership in self._step.watchable.watch():
            if leadership.is_ready:
                return
            if not leadership.is_leader:
                raise self._participation.down_error() if self._participation.is_down else self.not_leader()
        raise self._participation.down_error()

    # -- leadership transfer

    async def hand_over(self, to: Member | None = None) -> None:
        """Implements the port's `transfer_leadership`.

        Raises:
            NotLeader: this manager is not the leader.
            FailedPrecondition: there is no other member.
            Unavailable: no member took over in time; this manager remains leader.
            NodeRemoved: this manager was removed.
        """
        self.require_leader()
        if len(self._group_view.members()) < 2:
            raise FailedPrecondition(
                "there is no other manager to hand leadership to",
                remedy="Add a manager first: `pyswarm node promote NODE`.",
            )
        _, timeout_max = self._settings.election_seconds
        self._step.is_transferring_leadership = True
        try:
            async with asyncio.timeout(timeout_max * 5):
                while self._core.is_leader:
                    is_all_applied = self._journal.last_index == self._snapshots.applied_index
                    if self._step.proposals.is_idle and is_all_applied:
                        self._core.transferLeadership(None if to is None else RaftNode(to))
                        self.wake()
                    with suppress(TimeoutError):
                        async with asyncio.timeout(self._settings.heartbeat_seconds):
                            await self._until_deposed()
        except TimeoutError as error:
            raise Unavailable("no other manager took over", remedy="Bring other managers back first.") from error
        finally:
            self._step.is_transferring_leadership = False
            self.wake()

    async def _until_deposed(self) -> None:
        async for leadership in self._step.watchable.watch():
            if not leadership.is_leader:
                return
