"""Raft status: each member's report, and the group's health derived from the reports (pure).

A report is one member's view at one time. Only the leader's view of its followers decides whether there is a quorum,
because managers that all respond to an administrator may still be unable to reach each other. The engine builds
reports; the API (manager/api/raft_status.py) collects them.
"""

import enum
from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct

from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.membership import majority


class RaftRole(enum.IntEnum):
    UNSET = 0
    LEADER = 1
    FOLLOWER = 2
    CANDIDATE = 3
    JOINING = 4
    """Not in the group according to its log: not yet added, or removed."""


class PeerReport(Struct, frozen=True, kw_only=True):
    """A peer as the reporting member sees it. Fields that only a leader knows are None on other members."""

    raft_id: str
    is_linked: bool
    contact_seconds: float | None = None
    """Time since its last message; None if there was none since the reporting member started."""
    match_index: int | None = None
    """The last index that the peer has stored durably."""


class JoinFailure(Struct, frozen=True, kw_only=True):
    """Why the leader has failed to add a node to the managers."""

    node_id: str
    message: str
    remedy: str


class MemberReport(Struct, frozen=True, kw_only=True):
    """One member's view of its own state. Sizes are in bytes, and indexes are log indexes."""

    member: Member
    role: RaftRole
    is_voter: bool
    term: int
    leader_raft_id: str
    in_reach: tuple[str, ...]
    """Raft ids, including this member's: peers heard within an election timeout on a leader, else linked peers."""
    has_quorum: bool
    """Whether it is the leader and can reach a majority."""
    commit_index: int
    applied_index: int
    last_index: int
    durable_index: int
    snapshot_index: int
    journal_bytes: int
    peers: tuple[PeerReport, ...] = ()
    election_seconds_min: float | None = None
    election_seconds_max: float | None = None
    """The current range of its election timeout."""
    join_failures: tuple[JoinFailure, ...] = ()


class Quorum(enum.IntEnum):
    UNSET = 0
    HELD = 1
    """A leader reaches a majority: writes are committed."""
    ELECTING = 2
    """A majority responds, but none of them is a leader with a quorum."""
    LOST = 3


class MemberStatus(Struct, frozen=True, kw_only=True):
    """One member's row in the status table."""

    member: Member
    report: MemberReport | None
    """None if the member did not respond."""
    lag: int | None
    """Entries of the leader's log that it has not persisted; None if unknown."""
    contact_seconds: float | None
    """Time since the leader (or, without one, the responding manager) last heard from it; None for that manager."""


class GroupStatus(Struct, frozen=True, kw_only=True):
    quorum: Quorum
    leader: Member | None
    """The leader, if it has a quorum."""
    term: int
    """The highest term that any member reported."""
    voters: int
    needed: int
    reached: int
    fault_tolerance: int
    """How many more of the reachable members may fail before the quorum is lost."""
    standings: tuple[MemberStatus, ...]


def group_status(members: Sequence[Member], reports: Iterable[MemberReport], *, collector: Member) -> GroupStatus:
    """Return the group's status, from the reports that the manager `collector` has collected (including its own)."""
    by_id = {report.member.raft_id: report for report in reports}
    leaders = [r for r in by_id.values() if r.role is RaftRole.LEADER and r.has_quorum]
    leader = max(leaders, key=lambda r: r.term, default=None)
    observer = leader or by_id.get(collector.raft_id)
    peers = {peer.raft_id: peer for peer in observer.peers} if observer is not None else {}
    ids = {member.raft_id for member in members}
    needed = majority(len(ids))
    reached = len(ids & set(leader.in_reach if leader is not None else by_id))
    longest = max((r.last_index for r in by_id.values()), default=0)
    return GroupStatus(
        quorum=_quorum(leader, reached=reached, needed=needed),
        leader=leader.member if leader is not None else None,
        term=max((r.term for r in by_id.values()), default=0),
        voters=len(ids),
        needed=needed,
        reached=reached,
        fault_tolerance=max(0, reached - needed),
        standings=tuple(
            MemberStatus(
                member=member,
                report=by_id.get(member.raft_id),
                lag=_lag(member, leader, peers, by_id.get(member.raft_id), longest),
                contact_seconds=peers[member.raft_id].contact_seconds if member.raft_id in peers else None,
            )
            for member in sorted(members, key=lambda m: m.raft_id)
        ),
    )


def _quorum(leader: MemberReport | None, *, reached: int, needed: int) -> Quorum:
    if leader is not None:
        return Quorum.HELD
    return Quorum.ELECTING if reached >= needed else Quorum.LOST


def _lag(
    member: Member,
    leader: MemberReport | None,
    peers: Mapping[str, PeerReport],
    report: MemberReport | None,
    longest: int,
) -> int | None:
    if leader is None:
        return longest - report.last_index if report is not None else None
    if member.raft_id == leader.member.raft_id:
        return 0
    # Take both from the leader's report: reports of two managers would differ by the writes made in between.
    peer = peers.get(member.raft_id)
    if peer is None or peer.match_index is None:
        return None
    return max(0, leader.last_index - peer.match_index)
