"""Refuse changes to the services and data of a locked stack (pure). manager/core/releases refuses its releases.

The lock's holder may still repair services and restore volumes with pyswarm's commands. Docker's API gets no such
exception, because a `docker stack deploy` in CI may run as the same user, and arrives as updates of single services.
"""

from collections.abc import Sequence

from pyswarm.common.rules.releases import describe_lock
from pyswarm.manager.core.releases.restore_points import stacks_of_volume
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.releases import Release, Stack
from pyswarm.proto.model.volumes import OperationKind, VolumeOperation


def check_stack_locks(snapshot: Snapshot, changes: Sequence[Change], *, user: str) -> None:
    """Raise FailedPrecondition, with the lock's reason."""
    if not snapshot.ids_by(Stack, "locked", YES):
        return
    released = {each.object.stack for each in changes if isinstance(each, Create) and isinstance(each.object, Release)}
    for change in changes:
        names, is_repair = _changed_stacks(snapshot, change)
        for stack in filter(None, map(snapshot.stack, sorted(names - released))):
            if stack.lock is not None and not (is_repair and stack.lock.user == user):
                remedy = f"When that is over, run `pyswarm stack unlock {stack.id}`."
                raise FailedPrecondition(describe_lock(stack.id, stack.lock), remedy=remedy)


def _changed_stacks(snapshot: Snapshot, change: Change) -> tuple[set[str], bool]:
    """Return the stacks whose service or data a change alters, and whether a lock's holder may make it."""
    match change:
        case Create(object=Service() as new) if new.spec.task_template.one_off is None:
            return {new.stack}, False
        case Update(object=Service() as new) if (old := snapshot.service(new.id)) is not None:
            is_altered = (old.spec, old.is_stopped) != (new.spec, new.is_stopped)
            is_from_docker = new.as_sent is not None and old.spec != new.spec
            return {old.stack} if is_altered else set(), not is_from_docker
        case Delete(kind="service") if (old := snapshot.service(change.id)) and old.spec.task_template.one_off is None:
            return {old.stack}, False
        case Create(object=VolumeOperation(kind=OperationKind.RESTORE) as restore):
            return {name for volume in restore.volumes for name in stacks_of_volume(snapshot, volume.name)}, True
    return set(), False
