"""One member's view of its Raft group: the members, the leader, reachability and replication progress.

Read-only, with no disk or network I/O. The log is the best source for a member's details, but a lagging follower may
not have its leader in its log yet, and only a leader gets responses from all members.
"""

from pyswarm.common.clock import Clock
from pyswarm.manager.raft.addresses import AddressBook
from pyswarm.manager.raft.disk.state import DiskState
from pyswarm.manager.raft.guard.core import CANDIDATE, FOLLOWER, LEADER, Core
from pyswarm.manager.raft.guard.guard import Guard
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.membership import majority
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.manager.raft.status import MemberReport, RaftRole

_ROLES = {FOLLOWER: RaftRole.FOLLOWER, CANDIDATE: RaftRole.CANDIDATE, LEADER: RaftRole.LEADER}


class GroupView:
    def __init__(
        self,
        own: Member,
        *,
        state: DiskState,
        guard: Guard,
        core: Core,
        addresses: AddressBook,
        settings: RaftSettings,
        clock: Clock,
    ) -> None:
        self._own = own
        self._state = state
        self._guard = guard
        self._core = core
        self._addresses = addresses
        _, self._election_timeout_seconds = settings.election_seconds
        self._clock = clock

    def members(self) -> tuple[Member, ...]:
        return by_raft_id(self._state.members.present())

    def is_voter(self) -> bool:
        return self._state.header is not None and self._own.raft_id in self._state.members.present()

    def hears_majority(self) -> bool:
        return self._guard.hears_majority(self._election_timeout_seconds, self._clock.monotonic())

    def reachable(self) -> frozenset[str]:
        present = set(self._state.members.present())
        if self._core.is_leader:
            return self._guard.heard_within(self._election_timeout_seconds, self._clock.monotonic()) & present
        return (self._guard.linked() & present) | {self._own.raft_id}

    def leader(self) -> Member | None:
        return self._own if self._core.is_leader else self.remote_leader()

    def remote_leader(self) -> Member | None:
        leader = self._guard.heard_leader(self._clock.monotonic())
        return leader and (self._addresses.find(leader.raft_id) or leader)

    def report(self, applied_index: int) -> MemberReport:
        """Return this member's report for `pyswarm raft status`."""
        now = self._clock.monotonic()
        role = _ROLES[self._core.state] if self.is_voter() else RaftRole.JOINING
        leader = self._own if role is RaftRole.LEADER else self.remote_leader()
        reachable = (
            self._guard.heard_within(self._election_timeout_seconds, now)
            if role is RaftRole.LEADER
            else self.reachable()
        )
        election_seconds_min, election_seconds_max = self._guard.election_seconds
        return MemberReport(
            member=self._own,
            role=role,
            is_voter=self.is_voter(),
            term=self._guard.term,
            leader_raft_id=leader.raft_id if leader is not None else "",
            in_reach=tuple(sorted(reachable)),
            has_quorum=role is RaftRole.LEADER and len(reachable) >= majority(len(self._state.members.present())),
            commit_index=self._guard.committed,
            applied_index=applied_index,
            last_index=self._state.journal.last_index,
            durable_index=self._state.journal.durable_index,
            snapshot_index=self._state.header.index if self._state.header is not None else 0,
            journal_bytes=self._state.wal.used_bytes,
            peers=self._guard.peers(now),
            election_seconds_min=election_seconds_min,
            election_seconds_max=election_seconds_max,
        )


def by_raft_id(members: dict[str, Member]) -> tuple[Member, ...]:
    return tuple(members[raft_id] for raft_id in sorted(members))
