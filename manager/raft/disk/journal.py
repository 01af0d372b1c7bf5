"""A member's Raft log: entries in memory, changes staged for the WAL, and the durable position.

The core sees a list of entries (command, index, term) through PySyncObj's Journal interface, and treats changes as
immediate. Every change is staged; `take` returns all staged changes as one frame, and `mark_durable` is called once
that frame is on disk. Until then, no message that depends on it may be sent (gate.py), and the leader's copy does not
count towards a majority (guard.py). Every frame includes the term, vote and commit index (the hard state), so each
segment of the write-ahead log (wal.py) can be read without the earlier ones.
"""

from collections.abc import Iterable
from typing import Any, Literal

import msgspec
from msgspec import Struct
from pysyncobj.journal import Journal as CoreJournal

from pyswarm.manager.raft.disk.wal import JournalDamaged
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.codec import Entry
from pyswarm.manager.raft.records.commands import MemberChange, change_in


class Add(Struct, frozen=True, array_like=True, tag=0):
    index: int
    term: int
    command: bytes


class Cut(Struct, frozen=True, array_like=True, tag=1):
    """Truncate the log: remove all entries from `index` on."""

    index: int


class Reset(Struct, frozen=True, array_like=True, tag=2):
    """Remove all entries, because a snapshot replaces them."""


Operation = Add | Cut | Reset


class Frame(Struct, frozen=True, array_like=True):
    """One WAL record. `peers` are the initial members given to a member that has no snapshot yet."""

    format: Literal[1]
    term: int
    voted_for: str
    commit: int
    peers: tuple[Member, ...]
    operations: tuple[Operation, ...]


class Staged(Struct, frozen=True):
    """A frame to write. `position` is passed to `mark_durable`; `mark` is the highest index in it."""

    content: bytes
    position: int
    mark: int
    last_index: int


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Frame)


def decode_frame(content: bytes) -> Frame:
    """Raises JournalDamaged."""
    try:
        return _decoder.decode(content)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise JournalDamaged(f"failed to decode a journal frame: {error}") from error


class Journal(list[Entry], CoreJournal):  # type: ignore[misc]
    """The log entries as the core expects them: offset 0 is `first_index`. Modify only through the methods below.

    It subclasses list for speed, because the core accesses its log dozens of times per entry.
    """

    def __init__(self, *, tail_entries: int = 0, tail_bytes: int = 0) -> None:
        """The arguments limit the number and size of the compacted entries that are retained for slow followers."""
        super().__init__()
        self._tail_entries = tail_entries
        self._tail_bytes = tail_bytes
        self._changes: list[tuple[int, MemberChange]] = []
        self._bytes = 0
        self._covered: list[Entry] = []
        self.term = 0
        """The current term, which the core sets whenever it changes."""
        self._voted_for = ""
        self._commit = 1
        self.peers: tuple[Member, ...] = ()
        self._operations: list[Operation] = []
        self._mark = 0
        self.position = 0
        """The number of changes staged so far. All must be durable before a vote or acknowledgement is sent."""
        self.term_position = 0
        """The position of the last change of term or vote. Messages that carry the term wait until it is durable."""
        self.durable_position = 0
        self._taken_position = 0
        self.durable_index = 0
        """All entries up to here are on the disk."""
        self.changes_version = 0
        """Grows whenever a membership change enters or leaves the log."""

    # -- from disk

    def replay(self, frames: Iterable[Frame]) -> None:
        """Rebuild the log from WAL frames. Raises JournalDamaged if they are inconsistent."""
        for frame in frames:
            self.term, self._voted_for, self._commit = frame.term, frame.voted_for, frame.commit
            self.peers = frame.peers
            for operation in frame.operations:
                self._replay(operation)
        self.durable_position = self._taken_position = self.position
        self.durable_index = self.last_index

    def _replay(self, operation: Operation) -> None:
        if isinstance(operation, Reset):
            self._drop_from(0)
        elif isinstance(operation, Cut):
            if self and operation.index <= self.last_index:
                self._drop_from(max(0, operation.index - self.first_index))
        else:
            if self and operation.index != self.last_index + 1:
                raise JournalDamaged(f"entry {operation.index} of the journal follows entry {self.last_index}")
            self._push((operation.command, operation.index, operation.term))

    def begin_at_snapshot(self, before: Entry, last: Entry) -> None:
        """Make the log begin with the snapshot's last two entries, keeping the entries after them.

        A crash between writing a snapshot and compacting the log leaves the two misaligned. The core would then discard
        the whole log, including acknowledged entries.

        Raises:
            JournalDamaged: entries between the snapshot and the log are missing.
        """
        index = last[1]
        if self and self.first_index > index + 1:
            raise JournalDamaged(f"the snapshot ends with entry {index} and the journal begins with {self.first_index}")
        continues = bool(self) and (self.term_at(index) == last[2] or self.first_index == index + 1)
        if continues and self.first_index < index:
            self._drop_before(index - 1 - self.first_index)
            self[0], self[1] = before, last
        elif not continues or self[0] != before:
            rest = self[index + 1 - self.first_index :] if continues else []
            self.clear()
            for entry in (before, last, *rest):
                self.add(*entry)
        self._commit = max(index, min(self._commit, self.last_index))

    # -- what the core calls

    def add(self, command: bytes, idx: int, term: int) -> None:
        assert not self or idx == self.last_index + 1, f"entry {idx} added after {self.last_index}"
        self._push((command, idx, term))
        self._stage(Add(idx, term, command))
        self._mark = max(self._mark, idx)

    def clear(self) -> None:
        self._drop_from(0)
        self.durable_index = 0
        self._stage(Reset())

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        index = self[0][1] + entryFrom
        self._drop_from(entryFrom)
        self.durable_index = min(self.durable_index, index - 1)
        self._stage(Cut(index))

    def deleteEntriesTo(self, entryTo: int) -> None:
        """Compact the first `entryTo` entries, which a snapshot now covers, except for the retained tail."""
        offset, size = entryTo, 0
        while offset > max(0, entryTo - self._tail_entries):
            size += len(self[offset - 1][0])
            if size > self._tail_bytes:
                break
            offset -= 1
        self._covered += self._drop_before(offset)

    def take_compacted(self) -> list[Entry]:
        """Return the compacted entries, for the caller to free off the event loop."""
        covered, self._covered = self._covered, []
        return covered

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        # Not urgent: it is written with the next frame. If it is lost, the leader sends it again.
        self._commit = raftCommitIndex

    def getRaftCommitIndex(self) -> int:
        # It is never below the snapshot's index, and is meaningless beyond the end of the log.
        return min(self._commit, self.last_index) if self else 1

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        self.term, self._voted_for = term, votedForNodeId or ""
        self.position += 1
        self.term_position = self.position

    def getCurrentTerm(self) -> int:
        # As in the core, the term is never older than that of the last entry.
        self.term = max(self.term, self.last_term)
        return self.term

    def getVotedForNodeId(self) -> str | None:
        return self._voted_for or None

    def onOneSecondTimer(self) -> None:
        """Unused: this journal needs no timer."""

    def _destroy(self) -> None:
        """Unused: the engine flushes and closes the journal."""

    # -- for the guard and the engine

    @property
    def first_index(self) -> int:
        return self[0][1]

    @property
    def last_index(self) -> int:
        return self[-1][1] if self else 0

    @property
    def last_term(self) -> int:
        return self[-1][2] if self else 0

    @property
    def bytes(self) -> int:
        """The total size of the commands in memory."""
        return self._bytes

    @property
    def changes(self) -> tuple[tuple[int, MemberChange], ...]:
        """The membership changes in the log, with their indexes."""
        return tuple(self._changes)

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry, or None if it is not in the log."""
        offset = index - self[0][1] if self else -1
        return self[offset][2] if 0 <= offset < len(self) else None

    @property
    def is_staged(self) -> bool:
        """Whether there are staged changes that have not been taken for writing."""
        return self.position > self._taken_position

    def take(self) -> Staged:
        """Return all that is staged, as one frame."""
        frame = Frame(1, self.term, self._voted_for, self._commit, self.peers, tuple(self._operations))
        staged = Staged(_encoder.encode(frame), self.position, self._mark, self.last_index)
        self._operations.clear()
        self._mark = 0
        self._taken_position = self.position
        return staged

    def mark_durable(self, staged: Staged) -> None:
        """Record that the frame, and all frames before it, are on disk."""
        self.durable_position = staged.position
        # A truncation since then has already lowered the index, and entries appended after it are not on disk.
        if not any(isinstance(o, Cut | Reset) for o in self._operations):
            self.durable_index = staged.last_index

    def set_initial_peers(self, peers: tuple[Member, ...]) -> None:
        """Record the initial members, which apply until the first snapshot arrives."""
        self.peers = peers
        self.position += 1

    def _stage(self, operation: Operation) -> None:
        self._operations.append(operation)
        self.position += 1

    def _push(self, entry: Entry) -> None:
        self.append(entry)
        self._bytes += len(entry[0])
        change = change_in(entry[0])
        if change is not None:
            self._changes.append((entry[1], change))
            self.changes_version += 1

    def _drop_from(self, offset: int) -> None:
        if offset >= len(self):
            return
        index = self[offset][1]
        self._bytes -= sum(len(e[0]) for e in self[offset:])
        del self[offset:]
        self._keep_changes(lambda i: i < index)

    def _drop_before(self, offset: int) -> list[Entry]:
        """Return the dropped entries, because freeing thousands of them would block the event loop."""
        dropped = self[: max(0, offset)]
        if dropped:
            self._bytes -= sum(len(e[0]) for e in dropped)
            del self[: len(dropped)]
            first = self[0][1] if self else 0
            self._keep_changes(lambda i: i >= first)
        return dropped

    def _keep_changes(self, predicate: Any) -> None:
        remaining = [(index, change) for index, change in self._changes if predicate(index)]
        if len(remaining) != len(self._changes):
            self._changes = remaining
            self.changes_version += 1
