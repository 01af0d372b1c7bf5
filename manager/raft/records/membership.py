"""Compute the membership: the snapshot's members plus every later change in the log, committed or not (pure).

As in the Raft thesis, a change takes effect as soon as it is in the log, also after a restart. A member without a
snapshot learns its group from its first snapshot, and can only vote until then.
"""

from collections.abc import Iterable, Mapping, Sequence

from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.commands import MemberChange


def after(
    base: Mapping[str, Member], changes: Iterable[tuple[int, MemberChange]], *, beyond: int, up_to: int | None = None
) -> dict[str, Member]:
    """Apply the changes with indexes above `beyond` and up to `up_to` to `base`, and return the members."""
    members = dict(base)
    for index, change in changes:
        if index <= beyond or (up_to is not None and index > up_to):
            continue
        raft_id = change.member.raft_id
        if change.kind == "add" or (change.kind == "move" and raft_id in members):
            members[raft_id] = change.member
        elif change.kind == "rem":
            members.pop(raft_id, None)
    return members


REMOVED_MAX = 16_384
"""How many of the most recently removed raft ids are remembered. Ids are random and new for each join, so an older one
can return only with a machine that was offline for that many changes.
"""


def removed_after(
    base: Sequence[str], changes: Iterable[tuple[int, MemberChange]], *, beyond: int, up_to: int | None = None
) -> tuple[str, ...]:
    """Return the raft ids removed so far, oldest first, after applying the changes as `after` does.

    Every snapshot includes them (`SnapshotHeader.removed`), so that they survive restarts and compaction and reach new
    members. A wiped or removed member therefore never comes back under its id: the engine refuses to add it again, its
    connections are rejected, and the guard ignores its messages.
    """
    removed = dict.fromkeys(base)
    for index, change in changes:
        if change.kind == "rem" and index > beyond and (up_to is None or index <= up_to):
            removed.setdefault(change.member.raft_id)
    return tuple(removed)[-REMOVED_MAX:]


def majority(count: int) -> int:
    """Return the quorum size for `count` voters."""
    return count // 2 + 1
