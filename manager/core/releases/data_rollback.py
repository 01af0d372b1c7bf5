"""Draft the rollback that also returns a stack's volumes to a restore point (pure).

Its stage waits until manager/features/restore_points has stopped the services and restored the volumes.
"""

from msgspec.structs import replace

from pyswarm.common.specs.storage.image_mounts import without_seeds
from pyswarm.manager.core.releases.history import releases_of, require_release, require_stack
from pyswarm.manager.core.releases.restore_points import is_shared, one_time_steps
from pyswarm.manager.core.releases.rollback import draft_rollback
from pyswarm.manager.core.releases.submission import Draft, check_stores_releases
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.copies import find_point
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, NotFound, OutOfSequence
from pyswarm.proto.model.releases import DataStep, DataWork, ReleaseStatus, RestorePoint, Stack


def draft_data_rollback(context: Context, name: str, number: int = 0, *, point_id: str = "") -> Draft:
    """Return to a release and its data, by default to the point `point_id` or else `default_point`."""
    snapshot = context.snapshot
    stack = require_stack(snapshot, name)
    check_stores_releases(snapshot, name)
    point = _named_point(stack, point_id) if point_id and not number else _point_of(snapshot, stack, number)
    if point_id not in ("", point.id):
        raise OutOfSequence(f"another command has deployed stack {name} in the meantime")
    _check_restorable(snapshot, name, point)

    is_default = not (number or point_id)
    number = number or point.release
    data = DataWork(DataStep.FETCH.value, restored=point)
    draft = draft_rollback(context, name, number, data=data, forgotten_steps=_later_steps(snapshot, name, number))
    warnings = [*draft.warnings, *(_skipped_point_warnings(stack, point) if is_default else ())]
    return replace(draft, action=f"rollback to {number} with data", restored_release=number, warnings=warnings)


def default_point(snapshot: Snapshot, stack: Stack) -> RestorePoint | None:
    """Return the point to which a rollback with data returns, unless it names another."""
    statuses = _with_points(stack)
    return _before_failed_attempts(snapshot, stack, statuses[-1]) if statuses else None


def _with_points(stack: Stack) -> list[ReleaseStatus]:
    return [each for each in stack.history if each.stage and each.point and stack.status_of(each.point.release)]


def orphaned_point_error(stack: str, point_id: str) -> NotFound:
    """A point outlives its release's place in the history, and also `down`, which deletes the history."""
    return NotFound(
        f"the history of stack {stack} no longer has the release of restore point {point_id}",
        remedy="Restore its volumes one by one: `pyswarm volume history NAME` lists their copies.",
    )


def _named_point(stack: Stack, point_id: str) -> RestorePoint:
    for status in stack.history:
        if status.point is not None and status.point.id == point_id and status.point.taken_at:
            _check_has_release(stack, status.point)
            return status.point
    raise orphaned_point_error(stack.id, point_id)


def _point_of(snapshot: Snapshot, stack: Stack, number: int) -> RestorePoint:
    """A release's data is in the last point that was taken while it ran, or else in the first one after it."""
    later = [status for status in stack.history if status.number > number]
    points = [status.point for status in later if status.point and status.stage]
    if not number:
        points = list(filter(None, [default_point(snapshot, stack)]))
    elif own := [status for status in later if status.stage and status.point and status.point.release == number]:
        first = _before_failed_attempts(snapshot, stack, own[-1])
        points = [first] if first.release == number else [point for point in points if point.release == number]
    elif require_release(snapshot, stack.id, number) and later and later[0].number != number + 1:
        points = []  # a release that the history has dropped may have changed the data

    if not points:
        if not number and later and later[0].point is not None:
            _check_has_release(stack, later[0].point)
        raise FailedPrecondition(
            f"stack {stack.id} has no restore point" + (f" with the data of release {number}" if number else ""),
            remedy="One is taken before a release changes a one-time step, or the image of a service with data. "
            f"`pyswarm stack rollback {stack.id}` returns without the data.",
        )
    return points[0]


def _before_failed_attempts(snapshot: Snapshot, stack: Stack, status: ReleaseStatus) -> RestorePoint:
    """The releases just before this one that never succeeded may have damaged the data that its own point has."""
    point = status.point
    assert point is not None
    for earlier in reversed([each for each in stack.history if each.number < status.number]):
        if not earlier.stage:
            continue
        if earlier.has_worked or earlier.restored_release:
            break
        was_restored = bool(earlier.data_notes) and earlier.stage == 1  # a failed conversion, and nothing before it
        if earlier.point is not None and not was_restored and _is_kept(snapshot, stack, earlier.point):
            point = earlier.point
    return point


def _is_kept(snapshot: Snapshot, stack: Stack, point: RestorePoint) -> bool:
    has_copies = all(find_point(snapshot, volume.name, volume.copy_id)[0] for volume in point.covered)
    return bool(point.covered) and has_copies and stack.status_of(point.release) is not None


def _skipped_point_warnings(stack: Stack, point: RestorePoint) -> list[str]:
    newest = _with_points(stack)[-1].point
    if newest is None or newest.id == point.id or not newest.covered:
        return []
    return [
        "the newest restore point was taken after a release that did not succeed, and may have damaged the data. "
        f"To return to it instead, run `pyswarm data restore {newest.id}`"
    ]


def _check_has_release(stack: Stack, point: RestorePoint) -> None:
    if point.release or not point.taken_at or not point.covered:
        return
    commands = ", ".join(f"`pyswarm volume restore {volume.name} {volume.copy_id}`" for volume in point.covered)
    raise FailedPrecondition(
        f"no release ran when the restore point of stack {stack.id} was taken, so there is none to return to",
        remedy=f"Stop the stack, run {commands}, and deploy the earlier file.",
    )


def _check_restorable(snapshot: Snapshot, stack: str, point: RestorePoint) -> None:
    """Volumes may belong together, so it is all that the point has covered, or none."""
    otherwise = f"`pyswarm data ls {stack}` lists the copies and backups of single volumes."
    if not point.covered:
        volume = point.volumes[0]
        raise FailedPrecondition(
            f"the restore point of release {point.release} covers no volume ({volume.name}: {volume.omission})",
            remedy=otherwise,
        )

    for volume in point.covered:
        record, node_id = find_point(snapshot, volume.name, volume.copy_id)
        if record is None:
            raise FailedPrecondition(
                f"the restore point of volume {volume.name} has expired, or was discarded", remedy=otherwise
            )
        if is_lost(snapshot.node(node_id)) or is_lost(snapshot.node(record.node_id)):
            raise FailedPrecondition(
                f"volume {volume.name} or its restore point is on a node that is down",
                remedy="Try again when `pyswarm node ls` shows the node as ready.",
            )
        if is_shared(snapshot, stack, volume.name):
            raise FailedPrecondition(
                f"volume {volume.name} now also belongs to a service outside the stack", remedy=otherwise
            )


def _later_steps(snapshot: Snapshot, stack: str, number: int) -> frozenset[str]:
    """Return the steps whose later versions have run. The data loses their work, so a deploy must run them again."""
    specs = require_release(snapshot, stack, number).services
    templates = {spec.name: without_seeds(spec.task_template) for spec in specs if spec.name in one_time_steps(specs)}
    later = (spec for release in releases_of(snapshot, stack) if release.number > number for spec in release.services)
    return frozenset(
        s.name for s in later if s.name in templates and without_seeds(s.task_template) != templates[s.name]
    )
