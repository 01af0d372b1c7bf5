"""Split a long list of changes into parts that each fit one Raft entry (pure).

Only for changes that need not be atomic: each part is applied or rejected independently. writer.py writes parts
concurrently. A caller that needs atomicity passes one list to `Writer.write`, and gets an error if it is too large.
"""

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
from msgspec import Struct

from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.conflict import Conflict
from pyswarm.proto.errors import InvalidArgument

CHANGES_PER_PART: Final = 200
"""The maximum number of changes in a part (as in SwarmKit's batches): applying a part blocks everything else."""

PART_BYTES: Final = 512 * 1024
"""The maximum encoded size of a part, unless it is a single large change. Far below an entry's limit."""

ENTRY_BYTES_MAX: Final = 1_572_864
"""The largest entry that Raft accepts, and so the largest list of changes that can be atomic."""

ATOMIC_PART_BYTES: Final = ENTRY_BYTES_MAX - 16 * 1024
"""The maximum encoded size of an atomic part. Leaves space for the timestamps and id that the writer adds."""

_encoder = msgspec.msgpack.Encoder()


class EntryTooLarge(InvalidArgument):
    """A list of changes does not fit one entry; nothing was written."""

    def __init__(self, *, changes: int, size: int) -> None:
        super().__init__(
            f"{changes} changes of {size} bytes together exceed the {ENTRY_BYTES_MAX} bytes that one write may have",
            remedy="Make it smaller: fewer objects at once, or less in each (ports, labels, variables, secrets).",
        )


class ConflictedPart(Struct, frozen=True):
    """A part that was not written, because one of its objects had changed concurrently."""

    changes: tuple[Change, ...]
    conflict: Conflict


class Part(Struct, frozen=True):
    """Changes that are written together, and their encoding."""

    changes: tuple[Change, ...]
    encoded: msgspec.Raw


class BatchOutcome(Struct, frozen=True):
    """The result of a write in parts: the highest version written (0 for none), and the parts that conflicted."""

    version: int
    conflicted_parts: tuple[ConflictedPart, ...] = ()


def parts(
    changes: Sequence[Change], *, changes_max: int = CHANGES_PER_PART, bytes_max: int = PART_BYTES
) -> Iterator[tuple[Change, ...]]:
    """Split `changes`, in order, into parts of at most `changes_max` changes and, if possible, `bytes_max` bytes."""
    for start in range(0, len(changes), changes_max):
        for part in encoded_parts(changes[start : start + changes_max], bytes_max=bytes_max):
            yield part.changes


def encoded(changes: Sequence[Change]) -> Part:
    """Encode the changes as a single part, whatever its size."""
    change_tuple = tuple(changes)
    return Part(change_tuple, msgspec.Raw(_encoder.encode(change_tuple)))


def check_fits_one_entry(changes: Sequence[Change]) -> None:
    """Raise EntryTooLarge in a dry run, as the write would."""
    if (size := len(encoded(changes).encoded)) > ENTRY_BYTES_MAX:
        raise EntryTooLarge(changes=len(changes), size=size)


def encoded_parts(changes: Sequence[Change], *, bytes_max: int = PART_BYTES) -> Iterator[Part]:
    """Split `changes`, in order, into encoded parts of at most `bytes_max` bytes. A larger change gets its own part."""
    # Encode all at once, and measure them individually only if they do not fit.
    whole = encoded(changes)
    if len(whole.encoded) <= bytes_max:
        yield whole
    else:
        yield from map(encoded, _split_by_size(changes, bytes_max))


def _split_by_size(changes: Sequence[Change], bytes_max: int) -> Iterator[tuple[Change, ...]]:
    part: list[Change] = []
    size = 0
    for change in changes:
        change_size = len(_encoder.encode(change))
        if part and size + change_size > bytes_max:
            yield tuple(part)
            part, size = [], 0
        part.append(change)
        size += change_size
    yield tuple(part)
