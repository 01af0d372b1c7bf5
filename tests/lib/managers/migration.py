"""Migrate snapshots as a leader migrates its store."""

from collections.abc import Iterable, Iterator

from lib.specs.builders import a_cluster
from msgspec.structs import replace

from pyswarm.manager.migrations.format_7.data_locations import store_locations
from pyswarm.manager.migrations.format_7.task_history import with_earlier_attempts
from pyswarm.manager.migrations.steps import changes_of, pending_steps
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task


def next_migration_write(snapshot: Snapshot, *, now: float = 1.0) -> tuple[Change, ...]:
    """Return what a new leader of upgraded managers would write first; nothing once the store is migrated."""
    writes: Iterator[tuple[Change, ...]] = (
        changes_of(step, snapshot, now=now) for step in pending_steps(snapshot, has_older_managers=False)
    )
    return next(filter(None, writes), ())


def migrated(snapshot: Snapshot) -> Snapshot:
    while changes := next_migration_write(snapshot):
        snapshot = snapshot.with_changes(changes, version=snapshot.version + 1)
    return snapshot


def with_locations(snapshot: Snapshot) -> Snapshot:
    """Add the `DataLocation` records that follow from a hand-built snapshot's tasks, at the same version."""
    cluster = replace(snapshot.cluster or a_cluster(), has_data_locations=False)
    lacking = [Create(cluster) if snapshot.cluster is None else Update(cluster)]
    changes = store_locations(snapshot.with_changes(lacking, version=snapshot.version))
    return snapshot.with_changes(list(changes), version=snapshot.version)


def with_attempts(service: Service, tasks: Iterable[Task]) -> tuple[Task, ...]:
    """Let each task of a hand-built history remember those before it, as `Task.earlier` does."""
    return tuple(with_earlier_attempts(service, [replace(task, earlier=None) for task in tasks]))
