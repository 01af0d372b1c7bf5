"""A manager's replicated object store: the Raft state machine, and the read and watch API.

Holds one reference to an immutable state and swaps it on each entry. apply.py decides what an entry does; this module
holds the current state and notifies watchers. Writes go through writer.py.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Collection, Generator, Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from typing import Final, Protocol

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.memory import free
from pyswarm.manager.store.apply import (
    EMPTY,
    AuditPayload,
    Invalid,
    Outcome,
    State,
    apply_entry,
    audit_payload_of,
    encode_outcome,
    state_digest,
    state_objects,
)
from pyswarm.manager.store.checkpoints import CHECKPOINTS_MAX, Checkpoint, Checkpoints
from pyswarm.manager.store.conversion import NO_CONVERSION, Conversion
from pyswarm.manager.store.digest import schema_hash, tally
from pyswarm.manager.store.fanout import Fanout, Selector, select
from pyswarm.manager.store.gc_tuning import collect_young, split_for_freeing
from pyswarm.manager.store.kinds import KINDS, Kind
from pyswarm.manager.store.running_tally import UNHASHED_MAX, RunningTally
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.snapshot_codec import decode_state_chunks, encode_state_chunks
from pyswarm.manager.store.transition import Event
from pyswarm.manager.store.watch import QUEUE_LIMIT, Commit, Overrun, Restored, Subscription
from pyswarm.proto.errors import VersionTooOld

__all__ = ["Commit", "Event", "Overrun", "Restored", "Selector", "Store", "Subscription"]

log = get_logger(__name__)

HISTORY_EVENTS: Final = 16_384
"""Events retained: a few minutes of an ordinary cluster. A commit's snapshot costs only what has changed since."""

TALLY_BATCH_SIZE: Final = 300
"""Changed objects fingerprinted per batch: a millisecond or two."""

CHANGES_PER_COLLECTION: Final = 250
"""Changes applied between young-generation garbage collections; gc_tuning.py explains why."""


class AuditSink(Protocol):
    """Receives the audit records of applied entries (manager/api/audit/log.py). Neither method raises."""

    def append(self, payload: AuditPayload, *, first_number: int, index: int) -> None:
        """Queue the records without blocking."""

    def sync(self) -> None:
        """Make the queued records durable. Blocking."""


class Store:
    """Implements `manager.raft.port.StateMachine`. Consensus may call it from another thread."""

    def __init__(
        self,
        *,
        history_events: int = HISTORY_EVENTS,
        clock: Clock = SYSTEM_CLOCK,
        audit: AuditSink | None = None,
        conversion: Conversion = NO_CONVERSION,
    ) -> None:
        self.conversion = conversion
        self._clock = clock
        self._audit = audit
        self._state: State = EMPTY
        self._view = EMPTY.view
        """That of `_state`, except during a rolling upgrade (conversion.py)."""
        # Held for microseconds, to make taking a snapshot and subscribing atomic against an apply in another thread.
        # Never held across an await or a proposal.
        self._lock = threading.Lock()
        self._fanout = Fanout()
        self._history_events = history_events
        self._history = History(events_max=history_events)
        self._tally = RunningTally()
        self._checkpoints = Checkpoints()
        self._changes_since_gc = 0

    @property
    def view(self) -> Snapshot:
        """This manager's current snapshot, at no cost. On a follower it may lag behind the leader's."""
        return self._view

    @property
    def audit_count(self) -> int:
        """The number of the cluster's latest audit record that this manager knows of."""
        return self._state.audit_count

    def view_and_watch(
        self,
        kinds: Collection[Kind] | None = None,
        *,
        selectors: Iterable[Selector] = (),
        limit: int = QUEUE_LIMIT,
    ) -> tuple[Snapshot, Subscription]:
        """Return the current view and a subscription to every later commit with events of `kinds` or `selectors`.

        If neither is given, the subscription gets all events. A selector for one node, service or id costs nothing when
        other objects change. Call this on the event loop that will iterate over the subscription, and close the
        subscription with `with`. If it raises `Overrun`, start again with a new view.
        """
        all_selectors = _selectors(kinds, selectors)
        with self._lock:
            view = self._view
            subscription = Subscription(after=view.version, limit=limit, on_close=self._unsubscribe)
            self._fanout.add(subscription, all_selectors)
            return view, subscription

    def watch_after(
        self,
        version: int,
        kinds: Collection[Kind] | None = None,
        *,
        selectors: Iterable[Selector] = (),
        limit: int = QUEUE_LIMIT,
    ) -> Subscription:
        """Return a subscription to every commit after `version`, including past ones.

        This manager need not have reached `version` yet: it may lag behind the manager that the caller read from.
        Raises VersionTooOld if the history no longer has those commits.
        """
        all_selectors = _selectors(kinds, selectors)
        with self._lock:
            missed = list(select(self._history.after(version), all_selectors))
            # The history is bounded, so the queue can hold all of it in addition to new commits.
            subscription = Subscription(after=version, limit=limit + len(missed), on_close=self._unsubscribe)
            for commit in missed:
                subscription.deliver(commit)
            self._fanout.add(subscription, all_selectors)
            return subscription

    async def wait_for_change(
        self,
        version: int,
        kinds: Collection[Kind],
        *,
        selectors: Iterable[Selector] = (),
        timeout_seconds: float | None = None,
    ) -> None:
        """Return after a matching commit that follows `version`, as soon as one may have been missed, or on timeout."""
        with (
            suppress(Overrun, VersionTooOld, TimeoutError),
            self.watch_after(version, kinds, selectors=selectors) as commits,
        ):
            async with asyncio.timeout(timeout_seconds):
                await commits.next_batch()

    @property
    def watcher_count(self) -> int:
        return len(self._fanout)

    def history_after(self, version: int) -> Iterator[Commit]:
        """Return the commits after `version` from the history. Raises VersionTooOld, like `watch_after`."""
        with self._lock:
            return iter(tuple(self._history.after(version)))

    def events_between(self, after_version: int, version: int) -> list[Event] | None:
        """Return None if the history does not cover the range, as when `after_version` predates a restore."""
        if not 0 < after_version <= version:
            return None
        try:
            commits = self.history_after(after_version)
        except VersionTooOld:
            return None
        return [event for commit in commits if commit.version <= version for event in commit.events]

    def history(self) -> tuple[Commit, ...]:
        """Return all commits in the history, oldest first."""
        with self._lock:
            return tuple(self._history.after(self._history.floor))

    def outcome_of(self, client_id: str, sequence: int) -> Outcome | None:
        """Return the outcome of a writer's entry; None if it has not been applied here, or was evicted."""
        record = self._state.writers.get(client_id)
        return record.outcomes.get(sequence) if record is not None else None

    def digest(self) -> str:
        """Return a hash of the state, equal on all managers at the same version. Only changed objects are hashed."""
        with self._lock:
            self._hash_pending(self._tally.unhashed_count)
            return state_digest(self._state, self._tally.value)

    def checkpoints(self) -> tuple[Checkpoint, ...]:
        """Return the digests of the state at the latest checkpoints, oldest first."""
        while self.prepare_checkpoints():
            pass
        with self._lock:
            return tuple(self._checkpoints)

    def prepare_checkpoints(self) -> bool:
        """Do a few milliseconds of the hashing that `checkpoints` needs; return whether more remains."""
        with self._lock:
            if self._tally.pending_checkpoints:
                self._hash_pending(TALLY_BATCH_SIZE)
            return self._tally.pending_checkpoints > 0

    def _hash_pending(self, objects_max: int) -> None:
        for state, objects_tally in self._tally.count(objects_max):
            self._checkpoints.add(Checkpoint(state.view.version, state_digest(state, objects_tally), schema_hash()))

    # -- called by consensus

    def apply(self, index: int, payload: bytes) -> bytes:
        """Apply one committed entry and return its encoded outcome. Raises ManagerTooOld, which stops the manager."""
        with self._lock:
            old_version, old_audit_count = self._state.view.version, self._state.audit_count
            state, outcome, events = apply_entry(self._state, index, payload)
            if state.audit_count != old_audit_count and self._audit is not None:
                self._audit.append(audit_payload_of(payload), first_number=old_audit_count + 1, index=index)
            self._state = state
            self._tally.record(events, state, is_wanted=self._checkpoints.is_due(old_version, index))
            if self._tally.unhashed_count > UNHASHED_MAX or self._tally.pending_checkpoints > CHECKPOINTS_MAX:
                # Process twice as many as were added, so that the backlog shrinks.
                self._hash_pending(2 * len(events))
            self._view, events = self.conversion.after_entry(self._view, state.view, events)
            if events:
                commit = Commit(index, events, self._view, self._clock.now())
                self._history.append(commit)
                self._fanout.deliver(commit)
        if isinstance(outcome, Invalid):
            log.error("entry refused", index=index, why=outcome.message)
        self._changes_since_gc += len(events)
        if self._changes_since_gc >= CHANGES_PER_COLLECTION:
            self._changes_since_gc = 0
            collect_young()
        return encode_outcome(outcome)

    def snapshot(self) -> Iterable[bytes]:
        """Return the current state as chunks, which may be consumed later or in another thread."""
        return self._after_audit_sync(_chunks(self._state))

    def _after_audit_sync(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        self._sync_audit()
        yield from chunks

    def _sync_audit(self) -> None:
        """Sync the audit log: a snapshot replaces the Raft entries from which its records could be recovered."""
        if self._audit is not None:
            self._audit.sync()

    def backup(self) -> tuple[int, Generator[bytes, None, None]]:
        """Return the current version and its chunks, as `restore` takes them. Close the generator in a thread."""
        state = self._state
        return state.view.version, _chunks(state)

    def restore(self, index: int, chunks: Iterable[bytes]) -> None:
        """Replace the whole state, and make every watcher start over.

        Raises SnapshotDamaged or ManagerTooOld, and then leaves the state unchanged.
        """
        self._sync_audit()
        state = decode_state_chunks(index, chunks)
        objects_tally = tally(state_objects(state))
        view = self.conversion.view_of(state.view)
        # The commits in the history hold snapshots too.
        garbage = [*split_for_freeing(self._state.view.tables), *self.history()]
        with self._lock:
            self._state, self._view = state, view
            self._tally = RunningTally(objects_tally)
            self._history = History(state.view.version, events_max=self._history_events)
            self._checkpoints.clear()
            self._fanout.fail_all(Restored(f"the store was restored from a snapshot at version {state.view.version}"))
        free(garbage)

    def _unsubscribe(self, subscription: Subscription) -> None:
        with self._lock:
            self._fanout.remove(subscription)


class History:
    """All commits after `floor`, in order, so that a reconnecting watcher can resume instead of listing again.

    Bounded by the total number of events. A watcher that resumes from a dropped version gets `VersionTooOld`, never a
    gap. Each manager holds its history in memory, and starts a new one after a restart or a restore.
    """

    def __init__(self, floor: int = 0, *, events_max: int = HISTORY_EVENTS) -> None:
        self.floor = floor
        """The earliest version from which a watcher can resume."""
        self._events_max = events_max
        self._commits: deque[Commit] = deque()
        self._events = 0

    def append(self, commit: Commit) -> None:
        """Append `commit`, and drop the oldest commits beyond the limit."""
        self._commits.append(commit)
        self._events += len(commit.events)
        while self._events > self._events_max:
            oldest = self._commits.popleft()
            self._events -= len(oldest.events)
            self.floor = oldest.version

    def after(self, version: int) -> Iterator[Commit]:
        """Return the commits after `version`, oldest first. Raises VersionTooOld if some have been dropped."""
        if version < self.floor:
            raise VersionTooOld(
                f"version {version} is too old to watch from: this manager's history starts after {self.floor}"
            )
        # Search from the newest commit: most callers lack only the last few of thousands.
        return reversed([*takewhile(lambda commit: commit.version > version, reversed(self._commits))])


def _chunks(state: State) -> Generator[bytes, None, None]:
    try:
        yield from encode_state_chunks(state)
    finally:
        # Only this snapshot still holds the objects that have changed since; free them incrementally.
        parts = split_for_freeing(state.view.tables)
        del state
        free(parts)


def _selectors(kinds: Collection[Kind] | None, selectors: Iterable[Selector]) -> frozenset[Selector]:
    explicit = frozenset(selectors)
    if kinds is None and not explicit:
        kinds = [kind.name for kind in KINDS]
    return explicit | {Selector(kind) for kind in kinds or ()}
