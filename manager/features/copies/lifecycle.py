"""Take a copy from its request to its data, and a rehearsal on to its removal (pure). No step depends on a client."""

from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.copies.requests import is_abandoned, is_deployed
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.copies.filling import advance_filling
from pyswarm.manager.features.volumes.local.stack_volumes import check_removable, has_stopping_tasks, stack_volumes
from pyswarm.manager.store.changes import Delete, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.copies import FillState, StackCopy

REPORT_SECONDS: Final = 30.0
"""A finished rehearsal stays this long, so that its client can read its tasks and their output."""


def advance_copy(snapshot: Snapshot, name: str, *, now: float, new_id: NewId) -> Plan:
    copy = snapshot.find(StackCopy, name)
    if copy is None:
        return Plan()
    if copy.is_rehearsal and (new_ids := _nodes_with_tasks(snapshot, name).difference(copy.node_ids)):
        noted = replace(copy, node_ids=(*copy.node_ids, *sorted(new_ids)))
        return Plan((Update(noted),), why=f"the rehearsal of stack {copy.source} has tasks on further nodes")
    if copy.is_rehearsal and is_deployed(snapshot, name) and now >= _removal_time(snapshot, copy):
        return replace(remove_stack(snapshot, name)[0], why=f"the rehearsal of stack {copy.source} has ended")
    if copy.state == FillState.FILLING:
        return advance_filling(snapshot, copy, now=now, new_id=new_id)

    has_leftovers = copy.is_rehearsal and bool(copy.node_ids or _rehearsal_volumes(snapshot, copy))
    is_gone = is_abandoned(snapshot, copy) and not has_leftovers
    return Plan((Delete("copy", name, copy.version),), why=f"nothing is left of the copy {name}") if is_gone else Plan()


def deletable_volumes(snapshot: Snapshot, name: str) -> list[tuple[str, str]]:
    """Return the name and the node's id of each volume that a removed rehearsal has left, and that can go now."""
    copy = snapshot.find(StackCopy, name)
    if copy is None or not copy.is_rehearsal or copy.state == FillState.FILLING or is_deployed(snapshot, name):
        return []
    return [each for each in _rehearsal_volumes(snapshot, copy) if _is_deletable(snapshot, name, *each)]


def nodes_to_clean(snapshot: Snapshot, name: str) -> list[str]:
    """Return the nodes that may have kept files of a removed rehearsal, and will keep no more."""
    copy = snapshot.find(StackCopy, name)
    if copy is None or is_deployed(snapshot, name):
        return []
    return [id for id in copy.node_ids if is_lost(snapshot.node(id)) or not _has_tasks_left(snapshot, name, id)]


def forget_node(snapshot: Snapshot, name: str, node_id: str) -> Plan:
    copy = snapshot.find(StackCopy, name)
    if copy is None:
        return Plan()
    cleaned = replace(copy, node_ids=tuple(id for id in copy.node_ids if id != node_id))
    return Plan((Update(cleaned),), why=f"a node has nothing left of the rehearsal of stack {copy.source}")


def is_busy(snapshot: Snapshot, copy: StackCopy) -> bool:
    """Whether its next step may be due at any moment."""
    return copy.is_rehearsal or copy.state == FillState.FILLING or is_abandoned(snapshot, copy)


def _removal_time(snapshot: Snapshot, copy: StackCopy) -> float:
    stack = snapshot.stack(copy.id)
    if stack is None or stack.is_releasing or not stack.history:
        return copy.expires_at
    return min(copy.expires_at, stack.history[-1].finished_at + REPORT_SECONDS)


def _nodes_with_tasks(snapshot: Snapshot, stack: str) -> set[str]:
    services = snapshot.services_of_stack(stack)
    return {task.node_id for service in services for task in snapshot.tasks_of_service(service.id) if task.node_id}


def _has_tasks_left(snapshot: Snapshot, stack: str, node_id: str) -> bool:
    revisions = filter(None, map(snapshot.revision_of, snapshot.tasks_of_node(node_id)))
    return any(revision.service_name.startswith(f"{stack}_") for revision in revisions)


def _rehearsal_volumes(snapshot: Snapshot, copy: StackCopy) -> list[tuple[str, str]]:
    return [(volume.name, volume.node_id) for volume in stack_volumes(snapshot, copy.id)]


def _is_deletable(snapshot: Snapshot, stack: str, name: str, node_id: str) -> bool:
    node = snapshot.node(node_id)
    if node is not None and (is_lost(node) or has_stopping_tasks(snapshot, name, node_id)):
        return False
    try:
        check_removable(snapshot, stack, name, node_id)
    except FailedPrecondition:
        return False  # somebody has mounted it elsewhere, or an operation is using it
    return True
