"""The state machine's apply step: deterministic, atomic and exactly once per committed entry (pure).

Every manager applies the same bytes in the same order and must reach the same state, so nothing here reads a clock,
draws a random number or depends on set order. An entry that cannot be applied changes nothing, and its outcome gives
the reason. An undecodable entry may come from a newer version. A manager that skipped it would continue with incomplete
state and replicate that state once it became the leader, so it stops instead. An entry is skipped, on every manager,
only if the manager that proposed it could not have decoded it either.

To apply each entry exactly once, a writer numbers its entries, and proposes the same number again when it cannot know
whether an entry was committed. The state stores the outcome of every entry that its writer may still retry, and returns
that outcome for a duplicate. An entry is settled once its writer will no longer retry it; each entry carries the number
below which all are settled.
"""

from collections.abc import Iterable
from typing import Final

import msgspec
from immutables import Map

from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.conflict import Conflict, InvalidChanges
from pyswarm.manager.store.digest import combined_digest, schema_hash, tally
from pyswarm.manager.store.formats import ManagerTooOld, check_readable
from pyswarm.manager.store.kinds import KINDS, Kind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.strict import Struct

MAX_WRITERS: Final = 256
"""The maximum number of writer records. Each manager start adds one; the least recently active is evicted first."""

MAX_OUTCOMES: Final = 4096
"""The maximum number of outcomes stored per writer: more than it may have in flight (`writer.MAX_IN_FLIGHT`)."""


class AuditPayload(Struct, frozen=True, array_like=True, gc=False):
    """An entry's audit records. The store only counts them; manager/api/audit/ defines `data`."""

    count: int
    data: bytes


class Entry(Struct, frozen=True, array_like=True):
    """A proposal: one writer's changes. Numbers below `settled_below` will never be proposed again.

    `form` is the hash of the schema that they were encoded with (digest.py). `audit` exists from format
    3 on, and is not encoded while it is None: older managers reject an entry with six elements.
    """

    client_id: str
    sequence: int
    settled_below: int
    changes: tuple[Change, ...]
    form: str = ""
    audit: AuditPayload | None = None


class _Envelope(Struct, frozen=True, array_like=True):
    """An `Entry` whose changes are not decoded."""

    client_id: str
    sequence: int
    settled_below: int
    changes: msgspec.Raw
    form: str
    audit: AuditPayload | None = None


class Applied(Struct, frozen=True, tag="applied"):
    """All changes took effect, at `version`."""

    version: int


class Refused(Struct, frozen=True, tag="conflict"):
    """An object was not at the version that the entry expected. Has the fields of `Conflict`."""

    kind: Kind
    id: str
    expected: int
    found: int
    message: str


class Invalid(Struct, frozen=True, tag="invalid"):
    """The entry is invalid in every state, or cannot be decoded by any manager."""

    message: str


class Forgotten(Struct, frozen=True, tag="forgotten"):
    """A duplicate of an entry that was settled or evicted from the table; whether it took effect is no longer known."""


Outcome = Applied | Refused | Invalid | Forgotten


class WriterRecord(Struct, frozen=True):
    """The deduplication state of one writer: outcomes by sequence number, and when it last wrote."""

    last_index: int
    settled_below: int
    outcomes: Map[int, Outcome]


class State(Struct, frozen=True):
    """The whole replicated state. It is immutable, so it can be read and saved while later entries are applied."""

    view: Snapshot
    writers: Map[str, WriterRecord]
    audit_count: int = 0
    """The number of audit records in all applied entries, which gives them the same numbers on every manager."""


EMPTY: Final = State(Snapshot(), Map())

UNREADABLE: Final = (msgspec.MsgspecError, ValueError, OverflowError, RecursionError)
"""All exceptions from decoding untrusted bytes; invalid UTF-8 raises a plain ValueError."""

_entry_encoder = msgspec.msgpack.Encoder()
_entry_decoder = msgspec.msgpack.Decoder(Entry)
_envelope_decoder = msgspec.msgpack.Decoder(_Envelope)
_outcome_decoder: "msgspec.msgpack.Decoder[Outcome]" = msgspec.msgpack.Decoder(Outcome)


def encode_entry(entry: Entry) -> bytes:
    return _entry_encoder.encode(entry if entry.audit is not None else msgspec.structs.astuple(entry)[:-1])


def encode_entry_of(
    client_id: str, sequence: int, settled_below: int, changes: msgspec.Raw, audit: AuditPayload | None = None
) -> bytes:
    """Like `encode_entry`, for changes that are already encoded."""
    elements = (client_id, sequence, settled_below, changes, schema_hash())
    return _entry_encoder.encode(elements if audit is None else (*elements, audit))


def audit_payload_of(payload: bytes) -> AuditPayload:
    """Return the audit records of an entry that raised `State.audit_count`."""
    audit = _envelope_decoder.decode(payload).audit
    assert audit is not None
    return audit


def encode_outcome(outcome: Outcome) -> bytes:
    return _entry_encoder.encode(outcome)


def decode_outcome(data: bytes) -> Outcome:
    return _outcome_decoder.decode(data)


def apply_entry(state: State, index: int, payload: bytes) -> tuple[State, Outcome, tuple[Event, ...]]:
    """Return the state after the entry at `index`, its outcome, and its events. Raises ManagerTooOld."""
    try:
        entry = _entry_decoder.decode(payload)
    except UNREADABLE as error:
        if _has_current_schema(payload):
            return _skipped(state, index), Invalid(f"entry {index} cannot be read: {error}"), ()
        raise ManagerTooOld(f"entry {index} of the managers' log cannot be read by this version: {error}") from error

    record = state.writers.get(entry.client_id)
    if record is not None:
        stored_outcome = record.outcomes.get(entry.sequence)
        if stored_outcome is not None:
            return _skipped(state, index), stored_outcome, ()
        if entry.sequence < record.settled_below:
            return _skipped(state, index), Forgotten(), ()

    events: tuple[Event, ...] = ()
    outcome: Outcome
    audit_count = state.audit_count
    try:
        view, events = state.view.step(entry.changes, version=index)
        outcome = Applied(index)
        if entry.audit is not None:
            audit_count += entry.audit.count
    except Conflict as error:
        view = _at_index(state.view, index)
        outcome = Refused(error.kind, error.id, error.expected, error.found, error.message)
    except InvalidChanges as error:
        view, outcome = _at_index(state.view, index), Invalid(error.message)
    except (TypeError, ValueError, LookupError, AttributeError) as error:
        # The entry triggers a bug. Rejecting it on every manager is better than all of them crashing on it at each
        # start. The step is pure, so nothing is partly applied.
        view, outcome = _at_index(state.view, index), Invalid(f"entry {index} cannot be applied: {error!r}")
    check_readable(view)
    writers = _record_outcome(state.writers, record, entry, index, outcome)
    return State(view, writers, audit_count), outcome, events


def _has_current_schema(payload: bytes) -> bool:
    try:
        return _envelope_decoder.decode(payload).form == schema_hash()
    except UNREADABLE:
        return False


def _record_outcome(
    writers: Map[str, WriterRecord], record: WriterRecord | None, entry: Entry, index: int, outcome: Outcome
) -> Map[str, WriterRecord]:
    outcomes: Map[int, Outcome] = record.outcomes if record is not None else Map()
    settled_below = max(entry.settled_below, record.settled_below if record is not None else 0)
    with outcomes.mutate() as draft:
        if record is not None and settled_below > record.settled_below:
            for sequence in _settled_sequences(record, settled_below):
                draft.pop(sequence, None)
        draft[entry.sequence] = outcome
        outcomes = draft.finish()
    if len(outcomes) > MAX_OUTCOMES:
        # Raising `settled_below` ensures that a duplicate of the evicted entry is rejected instead of applied again.
        oldest = min(outcomes)
        outcomes, settled_below = outcomes.delete(oldest), oldest + 1
    writers = writers.set(entry.client_id, WriterRecord(index, settled_below, outcomes))
    if len(writers) > MAX_WRITERS:
        writers = writers.delete(min(writers, key=lambda id: (writers[id].last_index, id)))
    return writers


def _settled_sequences(record: WriterRecord, settled_below: int) -> Iterable[int]:
    """Return the sequence numbers to evict, by scanning the shorter of the settled range and the stored numbers."""
    if settled_below - record.settled_below <= len(record.outcomes):
        return range(record.settled_below, settled_below)
    return [sequence for sequence in record.outcomes if sequence < settled_below]


def _at_index(view: Snapshot, index: int) -> Snapshot:
    """Return the same objects at a later index, after an entry that had no effect."""
    return Snapshot(view.tables, index)


def _skipped(state: State, index: int) -> State:
    return State(_at_index(state.view, index), state.writers, state.audit_count)


def state_digest(state: State, objects_tally: int | None = None) -> str:
    """Return a hash of the whole state, which is equal on every manager that has applied the same entries.

    If `objects_tally` (see digest.py) is given, only the writer records are hashed; otherwise all objects are scanned.
    """
    if objects_tally is None:
        objects_tally = tally(state_objects(state))
    return combined_digest(state.view.version, objects_tally, state_writers(state))


def state_objects(state: State) -> Iterable[Object]:
    """Yield every object in the one order that all managers share: by kind, then id."""
    for kind in KINDS:
        yield from state.view.all(kind.record)


class StoredWriter(Struct, frozen=True, tag="writer"):
    """The serialized form of a `WriterRecord`."""

    client_id: str
    last_index: int
    settled_below: int
    outcomes: tuple[tuple[int, Outcome], ...]


def state_writers(state: State) -> Iterable[StoredWriter]:
    """Yield each writer's record, ordered by client id."""
    for client_id in sorted(state.writers):
        record = state.writers[client_id]
        outcomes = tuple((n, record.outcomes[n]) for n in sorted(record.outcomes))
        yield StoredWriter(client_id, record.last_index, record.settled_below, outcomes)
