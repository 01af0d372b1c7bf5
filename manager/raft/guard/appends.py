"""A follower's AppendEntries consistency check, as in the Raft paper; the core lacks it (pure).

The core truncates its log after the append's previous entry even if the following entries match, so a late or duplicate
append would remove acknowledged entries. This module reduces an append to its new entries: those already in the log are
skipped, and the log is truncated only where an entry's term differs.
"""

from typing import Protocol

from msgspec import Struct

from pyswarm.manager.raft.records.codec import Append, BadMessage, Entry
from pyswarm.manager.raft.records.commands import check
from pyswarm.manager.raft.records.rules import ALL_RULES, Rules
from pyswarm.proto.errors import RESET_MANAGER_REMEDY, Internal


class Log(Protocol):
    @property
    def first_index(self) -> int: ...

    @property
    def last_index(self) -> int: ...

    def term_at(self, index: int) -> int | None: ...


class LogDiverged(Internal):
    """Two members disagree about a committed entry. Continuing would spread the divergence."""

    remedy = f"Copy this manager's files for a report: this is a fault in pyswarm. {RESET_MANAGER_REMEDY}"


class Suffix(Struct, frozen=True):
    """Deliver `entries` after (`prev_index`, `prev_term`), which is in the log. Only conflicting entries are truncated.
    Afterwards the log is known to match the leader's up to `covered`, and no further.
    """

    prev_index: int
    prev_term: int
    entries: tuple[Entry, ...]
    covered: int


class Rewind(Struct, frozen=True):
    """The consistency check failed: the leader must retry from `next_index`."""

    next_index: int


def check_append(message: Append) -> None:
    """Refuse an append that no leader can have sent. Raises BadMessage."""
    index, term = message.prev_index, message.prev_term
    for command, entry_index, entry_term in message.entries:
        if entry_index != index + 1 or not term <= entry_term <= message.term:
            raise BadMessage(f"entry {entry_index} of term {entry_term} follows entry {index} of term {term}")
        check(command)
        index, term = entry_index, entry_term


def match_append(message: Append, log: Log, *, committed: int, rules: Rules = ALL_RULES) -> Suffix | Rewind:
    """Match `message` against the log, whose entries up to `committed` will never change.

    Raises:
        LogDiverged: the leader's entry conflicts with one that is committed here.
    """
    prev_index, prev_term, entries = message.prev_index, message.prev_term, message.entries
    covered = entries[-1][1] if entries else prev_index

    if prev_index < log.first_index:
        # Entries before the start of the log are in the snapshot, so they are committed and identical.
        skipped = log.first_index - prev_index
        entries = entries[skipped:]
        prev_index = log.first_index
        prev_term = log.term_at(prev_index) or 0
        covered = max(covered, prev_index)
    elif prev_index > log.last_index:
        return Rewind(log.last_index + 1)
    elif log.term_at(prev_index) != prev_term:
        if prev_index <= committed:
            raise LogDiverged(
                f"entry {prev_index} is committed here with term {log.term_at(prev_index)}, "
                f"the leader of term {message.term} has it with term {prev_term}"
            )
        # The first entry that can differ follows the committed ones, so rewind there in a single step.
        return Rewind(committed + 1 if rules.rewind_to_committed else prev_index)

    if not rules.keep_matching_tail:
        return Suffix(prev_index, prev_term, entries, covered)
    matching = 0
    for _, index, term in entries:
        local_term = log.term_at(index)
        if local_term is None:
            break
        if local_term != term:
            if index <= committed:
                raise LogDiverged(
                    f"entry {index} is committed here with term {local_term}, "
                    f"the leader of term {message.term} has it with term {term}"
                )
            break
        matching += 1
    new_entries = entries[matching:]
    if new_entries:
        before = entries[matching - 1] if matching else (b"", prev_index, prev_term)
        return Suffix(before[1], before[2], new_entries, covered)
    # Nothing is new. The core would truncate whatever follows, so pass it the end of the log instead.
    return Suffix(log.last_index, log.term_at(log.last_index) or 0, (), covered)
