"""Refuse changes to the services of a locked stack (pure). manager/core/releases refuses its releases.

The lock's holder may still repair services with pyswarm's commands. Docker's API gets no such exception, because a
`docker stack deploy` in CI may run as the same user, and arrives as updates of single services.
"""

from collections.abc import Sequence

from pyswarm.common.rules.releases import describe_lock
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.releases import Release, Stack


def check_stack_locks(snapshot: Snapshot, changes: Sequence[Change], *, user: str) -> None:
    """Raise FailedPrecondition, with the lock's reason."""
    if not snapshot.ids_by(Stack, "locked", YES):
        return
    released = {each.object.stack for each in changes if isinstance(each, Create) and isinstance(each.object, Release)}
    for change in changes:
        name, is_repair = _changed_stack(snapshot, change)
        stack = snapshot.stack(name)
        if stack is None or stack.lock is None or name in released or (is_repair and stack.lock.user == user):
            continue
        raise FailedPrecondition(
            describe_lock(name, stack.lock), remedy=f"When that is over, run `pyswarm stack unlock {name}`."
        )


def _changed_stack(snapshot: Snapshot, change: Change) -> tuple[str, bool]:
    """Return the stack whose service a change alters, or "", and whether the lock's holder may make it."""
    match change:
        case Create(object=Service() as new) if new.spec.task_template.one_off is None:
            return new.stack, False
        case Update(object=Service() as new) if (old := snapshot.service(new.id)) is not None:
            is_altered = (old.spec, old.is_stopped) != (new.spec, new.is_stopped)
            is_from_docker = new.as_sent is not None and old.spec != new.spec
            return old.stack if is_altered else "", not is_from_docker
        case Delete(kind="service") if (old := snapshot.service(change.id)) and old.spec.task_template.one_off is None:
            return old.stack, False
    return "", False
