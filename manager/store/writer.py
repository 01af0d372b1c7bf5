"""The store's write path: commit changes exactly once, with optimistic concurrency.

Many writes may be in flight at once. Versions are checked per object when an entry is applied, so writes to different
objects do not interfere, and a conflicting write learns which object changed. A write with an unknown outcome is
proposed again under the same sequence number, which the state machine deduplicates (apply.py). Only the leader
proposes; forwarding is done by the RPC layer.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Final, Protocol

from msgspec.structs import replace

from pyswarm.common.backoff import Backoff
from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.apply import (
    Applied,
    AuditPayload,
    Forgotten,
    Outcome,
    Refused,
    decode_outcome,
    encode_entry_of,
)
from pyswarm.manager.store.batch import (
    CHANGES_PER_PART,
    ENTRY_BYTES_MAX,
    BatchOutcome,
    ConflictedPart,
    EntryTooLarge,
    Part,
    encoded,
    encoded_parts,
)
from pyswarm.manager.store.changes import Change, Create, Delete, Plan, Update
from pyswarm.manager.store.conflict import Conflict, InvalidChanges
from pyswarm.manager.store.formats import can_store, check_writable, has_older_managers
from pyswarm.manager.store.group_commit import GroupCommit
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import NotLeader, OutcomeUnknown, PermissionDenied, SwarmError, Unavailable
from pyswarm.proto.model.fields import with_default_objects

log = get_logger(__name__)

MAX_IN_FLIGHT: Final = 1024
"""Writes in flight at once; further ones wait for a slot, within their deadline."""

PARTS_IN_FLIGHT: Final = 4
"""Parts of one batch in flight at once: enough to keep the disks busy, few enough not to starve other callers, whose
reads and writes queue behind them. With 16, they queued for seconds when managers and agents were short of CPU.
"""

RETRY: Final = Backoff(first_seconds=0.02, cap_seconds=0.5)
"""Backoff between proposals of a write whose outcome is unknown: leadership takes that long to settle."""

_OVERLOADED_REMEDY: Final = "The managers are overloaded or have lost their quorum: try again later."
_OUTCOME_UNKNOWN: Final = "the write may or may not have been committed"

Authorize = Callable[[Snapshot, Sequence[Change]], None]
"""Raises if the current caller may not make these changes to this snapshot."""


def _allow_all(_snapshot: Snapshot, _changes: Sequence[Change]) -> None:
    """The default for a writer that serves no users."""


class WriteAuditor(Protocol):
    """Describes writes for the audit log (manager/api/audit/auditor.py). Called in the writing caller's context."""

    def describe(self, snapshot: Snapshot, writes: Sequence[Sequence[Change]]) -> AuditPayload | None:
        """Return one record for each of the writes that share an entry; None if they are not audited."""

    def on_write_refused(self, snapshot: Snapshot, changes: Sequence[Change], error: SwarmError) -> None:
        """Record that the caller may not make these changes."""


class Writer:
    """A manager process has exactly one writer, which all callers share."""

    def __init__(
        self,
        consensus: Consensus,
        store: Store,
        *,
        clock: Clock,
        entropy: Entropy,
        authorize: Authorize = _allow_all,
        auditor: WriteAuditor | None = None,
    ) -> None:
        """`authorize` is called in the caller's context for every write, before any part of it is proposed."""
        self._authorize = authorize
        self._auditor = auditor
        self._consensus = consensus
        self._store = store
        self._clock = clock
        self._entropy = entropy
        # Random, so that two processes never share a writer id.
        self._client_id = entropy.new_id()
        self._sequence = 0
        # Ordered by number, because numbers only grow: the first is the lowest not settled.
        self._in_flight: dict[int, None] = {}
        self._slots = asyncio.Semaphore(MAX_IN_FLIGHT)
        self._group_commit = GroupCommit()
        self._serial_lock = asyncio.Lock()

    async def write(self, changes: Sequence[Change], *, timeout_seconds: float = 10.0) -> int:
        """Commit `changes` atomically, and return the new version once the local view contains them.

        Created objects get `created_at` unless they have one; created and updated ones get `updated_at`.

        Raises:
            Conflict: an object is not at the version a change names; nothing was written.
            EntryTooLarge: the changes do not fit one entry; nothing was written.
            NotUpgradedYet: not all managers could read them; nothing was written.
            NotLeader: this manager is not the leader; nothing was written.
            Unavailable: no quorum is reachable; nothing was written.
            OutcomeUnknown: leadership was lost or the deadline passed while the write was in flight.
        """
        self._authorize_and_audit(changes)
        return await self._write(encoded(self._stamped(changes)), timeout_seconds)

    async def write_plans(self, plans: Sequence[Plan], *, timeout_seconds: float = 10.0) -> int:
        """Like `write`, for independent plans that share an entry (gather.py). Each has its own audit record.

        A refusal is not recorded: the caller finds the plan that caused it by writing them one by one.
        """
        writes = [plan.changes for plan in plans]
        changes = [change for write in writes for change in write]
        self._authorize(self._store.view, changes)
        return await self._write(encoded(self._stamped(changes)), timeout_seconds, writes)

    async def write_audit(self, audit: AuditPayload, *, timeout_seconds: float = 10.0) -> None:
        """Commit audit records that belong to no change. Raises the same errors as `write`."""
        await self._write_entry(encoded(()), audit, timeout_seconds)

    def _authorize_and_audit(self, changes: Sequence[Change]) -> None:
        if changes:
            try:
                self._authorize(self._store.view, changes)
            except SwarmError as error:
                self._record_refusal(changes, error)
                raise

    def _record_refusal(self, changes: Sequence[Change], error: SwarmError) -> None:
        if self._auditor is not None:
            self._auditor.on_write_refused(self._store.view, changes, error)

    def _stamped(self, changes: Sequence[Change]) -> tuple[Change, ...]:
        now = self._clock.now()
        deleted_at = now if can_store(self._store.view, "Delete.at") else 0.0
        return tuple([_stamped(change, now, deleted_at) for change in changes])

    async def _write(self, part: Part, timeout_seconds: float, writes: Sequence[Sequence[Change]] = ()) -> int:
        """`writes` divides the part's changes by audit record; by default they share one record."""
        snapshot = self._store.view
        if not part.changes:
            return snapshot.version
        if has_older_managers(snapshot):
            stored = self._store.conversion.to_store(part.changes)
            check_writable(stored, snapshot)
            # They stop at the name of a new field, whatever its value.
            part = encoded(with_default_objects(stored))
        audit = self._auditor.describe(snapshot, writes or (part.changes,)) if self._auditor is not None else None
        return await self._write_entry(part, audit, timeout_seconds)

    async def _write_entry(self, part: Part, audit: AuditPayload | None, timeout_seconds: float) -> int:
        deadline = asyncio.get_running_loop().time() + timeout_seconds
        await self._acquire_slot(deadline)
        self._sequence += 1
        sequence = self._sequence
        self._in_flight[sequence] = None
        try:
            outcome = await self._commit(sequence, part, audit, deadline)
        finally:
            del self._in_flight[sequence]
            self._slots.release()
        return _version_or_raise(outcome)

    async def _acquire_slot(self, deadline: float) -> None:
        if not self._slots.locked():
            # Creating a timeout costs as much as all the rest here, so skip it when there is no wait.
            await self._slots.acquire()
            return
        try:
            async with asyncio.timeout_at(deadline):
                await self._slots.acquire()
        except TimeoutError as error:
            raise Unavailable(
                f"timed out waiting for a write slot: {MAX_IN_FLIGHT} writes are in flight", remedy=_OVERLOADED_REMEDY
            ) from error

    async def write_batch(
        self, changes: Sequence[Change], *, timeout_seconds: float = 10.0, are_stamped: bool = False
    ) -> BatchOutcome:
        """Commit `changes` concurrently in as many entries as they need. Each part succeeds or fails independently.

        For changes that need not be atomic. The outcome lists the parts that conflicted; the others were written.
        Set `are_stamped` if the objects already have their `updated_at`, which avoids copying thousands of them.

        Raises:
            EntryTooLarge, NotLeader, Unavailable, OutcomeUnknown: as `write`, for some part, after all parts have
                finished. Other parts may have been written.
        """
        self._authorize_and_audit(changes)
        slots = asyncio.Semaphore(PARTS_IN_FLIGHT)
        versions = [0]
        conflicted: list[ConflictedPart] = []
        failures: list[SwarmError] = []

        async def write(part: Part) -> None:
            try:
                versions.append(await self._write(part, timeout_seconds))
            except Conflict as conflict:
                conflicted.append(ConflictedPart(part.changes, conflict))
            except SwarmError as failure:
                failures.append(failure)
            finally:
                slots.release()

        async with asyncio.TaskGroup() as group:
            for part in self._parts(changes, are_stamped=are_stamped):
                await slots.acquire()
                if failures:
                    break
                group.create_task(write(part))
        if failures:
            raise failures[0]
        return BatchOutcome(max(versions), tuple(conflicted))

    def _parts(self, changes: Sequence[Change], *, are_stamped: bool) -> Iterator[Part]:
        for start in range(0, len(changes), CHANGES_PER_PART):
            batch = changes[start : start + CHANGES_PER_PART]
            yield from encoded_parts(batch if are_stamped else self._stamped(batch))

    async def update(
        self, decide: Callable[[Snapshot], Plan], *, attempts: int = 5, timeout_seconds: float = 10.0
    ) -> tuple[int, Plan]:
        """Decide on the current snapshot and commit the plan; on a conflict, decide again on a newer snapshot.

        Returns the version and the committed plan, with its objects as stored (`Plan.written`). An empty plan writes
        nothing. `decide` may raise, and may be called several times.

        A plan that writes is validated when it is applied. An empty plan or an error is not, so those are decided again
        after a read barrier.

        Raises:
            Conflict: all `attempts` decisions conflicted.
            NotLeader, Unavailable, OutcomeUnknown: as `write`.
        """
        last_conflict: Conflict | None = None
        for _ in range(attempts):
            unstamped = await self._decide(decide)
            plan = replace(unstamped, changes=self._stamped(unstamped.changes))
            try:
                return await self._write(encoded(plan.changes), timeout_seconds), plan
            except Conflict as conflict:
                log.debug("decision overtaken", why=plan.why, kind=conflict.kind, id=conflict.id)
                last_conflict = conflict
        assert last_conflict is not None, "attempts is at least 1"
        raise last_conflict

    @asynccontextmanager
    async def serialized(self, *, timeout_seconds: float = 10.0) -> AsyncIterator[None]:
        """Hold this lock while deciding and writing a change that depends on objects that it does not modify.

        Version checks do not cover those: whether a port is free, or a secret unused, depends on all services. Each
        such decision must therefore see what the previous one wrote.

        Raises Unavailable if the lock is not acquired in time.
        """
        try:
            async with asyncio.timeout(timeout_seconds):
                await self._serial_lock.acquire()
        except TimeoutError as error:
            raise Unavailable(
                "timed out waiting for earlier writes that this one depends on", remedy=_OVERLOADED_REMEDY
            ) from error
        try:
            yield
        finally:
            self._serial_lock.release()

    async def _decide(self, decide: Callable[[Snapshot], Plan]) -> Plan:
        """Return a plan: from the current snapshot if it writes, otherwise from one taken after a read barrier."""
        # A stale snapshot may reject what the current state allows, so only an error after the barrier is raised.
        with suppress(SwarmError):
            plan = decide(self._store.view)
            if plan.changes:
                self._authorize(self._store.view, plan.changes)
                return plan
        await self._consensus.read_barrier()
        try:
            plan = decide(self._store.view)
        except PermissionDenied as error:
            # In a streaming call, this error never reaches the authorization interceptor, so record it here.
            self._record_refusal((), error)
            raise
        self._authorize_and_audit(plan.changes)
        return plan

    async def _commit(self, sequence: int, part: Part, audit: AuditPayload | None, deadline: float) -> Outcome:
        """Propose until the outcome is known or the deadline has passed."""
        time = asyncio.get_running_loop().time
        may_be_committed = False
        for attempt in count():
            try:
                return await self._propose(sequence, part, audit, deadline)
            except OutcomeUnknown as unknown_error:
                may_be_committed = True
                failure: Unavailable | NotLeader = unknown_error
            except (NotLeader, Unavailable) as error:
                # Only a refusal of the first proposal proves that nothing was written: an earlier one may be committed.
                if not may_be_committed:
                    raise
                failure = error
            await asyncio.sleep(
                min(RETRY.delay_seconds(attempt, self._entropy.uniform(0, 1)), max(0, deadline - time()))
            )
            if time() < deadline and await self._is_leader_again(deadline):
                continue
            outcome = self._store.outcome_of(self._client_id, sequence)
            if outcome is not None:
                return outcome
            raise OutcomeUnknown(_OUTCOME_UNKNOWN) from failure
        raise AssertionError("unreachable: the loop ends by return or raise")

    async def _propose(self, sequence: int, part: Part, audit: AuditPayload | None, deadline: float) -> Outcome:
        """Propose once, together with other writes that wait."""
        try:
            await self._group_commit.enter(deadline)
        except TimeoutError as error:
            raise Unavailable(
                "timed out waiting for earlier writes; this write was not proposed", remedy=_OVERLOADED_REMEDY
            ) from error
        try:
            # Encode it again each time: earlier writes may have been settled meanwhile.
            payload = encode_entry_of(self._client_id, sequence, next(iter(self._in_flight)), part.encoded, audit)
            if len(payload) > ENTRY_BYTES_MAX:
                raise EntryTooLarge(changes=len(part.changes), size=len(payload))
            timeout_seconds = max(0.0, deadline - asyncio.get_running_loop().time())
            _, result = await self._consensus.propose(payload, timeout_seconds=timeout_seconds)
            return decode_outcome(result)
        finally:
            self._group_commit.finish()

    async def _is_leader_again(self, deadline: float) -> bool:
        """Wait until the leader is known. Return whether it is this manager and there is time to propose again."""
        changes = self._consensus.watch_leadership()
        try:
            async with asyncio.timeout_at(deadline):
                async for leadership in changes:
                    if leadership.is_leader and leadership.is_ready:
                        return True
                    if leadership.leader is not None and not leadership.is_leader:
                        return False
        except TimeoutError:
            return False
        finally:
            # An abandoned generator would otherwise be closed only when it is garbage collected.
            if isinstance(changes, AsyncGenerator):
                await changes.aclose()
        return False


def _stamped(change: Change, now: float, deleted_at: float) -> Change:
    if isinstance(change, Update):
        return Update(replace(change.object, updated_at=now))
    if isinstance(change, Create):
        created_at = change.object.created_at or now
        return Create(replace(change.object, created_at=created_at, updated_at=now))
    return replace(change, at=deleted_at) if deleted_at and isinstance(change, Delete) else change


def _version_or_raise(outcome: Outcome) -> int:
    if isinstance(outcome, Applied):
        return outcome.version
    if isinstance(outcome, Refused):
        raise Conflict(outcome.kind, outcome.id, expected=outcome.expected, found=outcome.found, why=outcome.message)
    if isinstance(outcome, Forgotten):
        raise OutcomeUnknown(_OUTCOME_UNKNOWN)
    raise InvalidChanges(outcome.message)
