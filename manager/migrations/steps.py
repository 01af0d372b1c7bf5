"""The steps that bring a store of any released format to the current one.

A step returns changes that need not be atomic. After a crash, the steps run again from the first of their format, so a
step must return nothing for what it has already converted. No loop runs and no request is served between two steps.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.migrations.format_7.data_locations import delete_homes, finish_locations, store_locations
from pyswarm.manager.migrations.format_7.reason_codes import store_reason_codes
from pyswarm.manager.migrations.format_7.task_history import store_history_facts
from pyswarm.manager.migrations.format_7.ticket_key import add_ticket_key
from pyswarm.manager.migrations.format_8 import steps as format_8
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.formats import FORMAT, PREVIOUS_FORMAT
from pyswarm.manager.store.snapshot import Snapshot

Step = Callable[[Snapshot], Iterable[Change]]


def pending_steps(snapshot: Snapshot, *, has_older_managers: bool) -> tuple[Step, ...]:
    """Return the steps that may have something to do, as far as every manager can read their result."""
    cluster = snapshot.cluster
    if cluster is None:
        return ()
    if cluster.format == FORMAT:
        return _TO_FORMAT_8 if cluster.is_migrating else ()
    return _TO_FORMAT_7 if has_older_managers else (*_TO_FORMAT_7, *_TO_FORMAT_8)


def changes_of(step: Step, snapshot: Snapshot, *, now: float) -> tuple[Change, ...]:
    """Return a step's changes with their times. An update keeps `updated_at`, because no user has changed anything."""
    return tuple(
        Create(replace(change.object, created_at=now, updated_at=now)) if isinstance(change, Create) else change
        for change in step(snapshot)
    )


def begin_format_7(snapshot: Snapshot) -> Iterator[Change]:
    """This waits for no manager: those that cannot read format 7 are refused at the handshake."""
    if (cluster := snapshot.cluster) and cluster.format < PREVIOUS_FORMAT:
        yield Update(replace(cluster, format=PREVIOUS_FORMAT))


def begin_format_8(snapshot: Snapshot) -> Iterator[Change]:
    if (cluster := snapshot.cluster) and cluster.format < FORMAT:
        yield Update(replace(cluster, format=FORMAT, is_migrating=True))


def finish_format_8(snapshot: Snapshot) -> Iterator[Change]:
    if (cluster := snapshot.cluster) and cluster.is_migrating:
        yield Update(replace(cluster, is_migrating=False))


# The locations and the history are derived from the tasks' versions, which a write of a reason code changes.
_TO_FORMAT_7: Final[tuple[Step, ...]] = (
    begin_format_7,
    store_locations,
    finish_locations,
    delete_homes,
    store_history_facts,
    store_reason_codes,
    add_ticket_key,
)
_TO_FORMAT_8: Final[tuple[Step, ...]] = (begin_format_8, *format_8.STEPS, finish_format_8)
