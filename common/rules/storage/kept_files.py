"""Rules about kept files that nodes, managers and clients share (pure)."""

from collections.abc import Iterable
from typing import Final

from pyswarm.common.specs.storage.image_mounts import describe_written_files
from pyswarm.common.values.human import human_duration
from pyswarm.proto.model.objects import WrittenFiles
from pyswarm.proto.model.spec import TaskSpec, mounts_of
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet

RETENTION_DAYS: Final = 30
ALERT_SECONDS: Final = 3 * 86400
"""Long enough for a weekend."""

CONFLICT: Final = "conflict"
DISCARDED: Final = "discarded"
ABANDONED: Final = "abandoned"
DELETED: Final = "deleted"
REPLACED: Final = "replaced"
EDITED: Final = "edited"
BULK: Final = "bulk"
SHIPPED: Final = "shipped"
TEMPORARY: Final = "temporary"

ALERTING_REASONS: Final = (CONFLICT, DISCARDED, ABANDONED)
"""A program's writes are no longer where it expects them. The other reasons are the normal results of a deploy."""
REASONS: Final = (*ALERTING_REASONS, DELETED, REPLACED, EDITED, BULK, SHIPPED, TEMPORARY)

TOTALS_KIND: Final = "Kept Files"
"""The row of `system df --nodes`."""

_ALERTING_SETS_MAX: Final = 10
_ALERTING_PATHS_MAX: Final = 3
_TEXT_LENGTH_MAX: Final = 100


def has_writable_folder(task: TaskSpec) -> bool:
    """Whether a node may keep files of such a task."""
    return any(mount.writable or mount.merge_image for mount in mounts_of(task))


def alerting_sets(oldest_first: Iterable[KeptFileSet], *, now: float) -> tuple[KeptFileSet, ...]:
    """Return the newest set of each service that raises an alert, in a form that is small enough for heartbeats."""
    recent = (kept for kept in oldest_first if kept.reason in ALERTING_REASONS and now - kept.kept_at < ALERT_SECONDS)
    newest = {kept.service: kept for kept in recent}
    return bounded_sets(sorted(newest.values(), key=lambda kept: kept.kept_at))


def bounded_sets(sets: Iterable[KeptFileSet]) -> tuple[KeptFileSet, ...]:
    """Return copies of the last few, with only what an alert needs."""
    return tuple(
        KeptFileSet(
            stack=kept.stack[:_TEXT_LENGTH_MAX],
            service=kept.service[:_TEXT_LENGTH_MAX],
            target=kept.target[:_TEXT_LENGTH_MAX],
            reason=kept.reason if kept.reason in ALERTING_REASONS else DISCARDED,
            kept_at=kept.kept_at,
            paths=[path[-_TEXT_LENGTH_MAX:] for path in kept.paths[:_ALERTING_PATHS_MAX]],
            count=kept.count,
        )
        for kept in list(sets)[-_ALERTING_SETS_MAX:]
    )


def describe_paths(kept: KeptFileSet) -> str:
    """Return a list such as `a, b and 3 more`. The paths are not escaped."""
    return describe_written_files(WrittenFiles(tuple(kept.paths), kept.count))


def describe_kept(kept: KeptFileSet) -> str:
    """Return what happened to the files. The paths are not escaped."""
    files, place = describe_paths(kept), f"{kept.target} of service {kept.service}"
    if kept.reason in (ABANDONED, TEMPORARY):
        return f"a task of service {kept.service} wrote {files} outside its volumes, and no later task has them"
    if kept.reason == DISCARDED:
        ran = f"ran for {human_duration(kept.run_seconds).lower()}" if kept.run_seconds else "has ended"
        return f"a task that {ran} wrote {files} in its private copy {place}"
    return f"a deploy {'replaced what a program wrote to' if kept.reason == CONFLICT else 'deleted'} {files} in {place}"
