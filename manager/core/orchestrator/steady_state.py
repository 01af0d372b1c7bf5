"""Recognize a replicated service for which reconcile.py would produce an empty plan (pure).

Usually every slot has its task, whether pending, starting or running, and there is nothing to do. The
leader skips the full decision for such a steady service, and does not look at it again while its tasks only make
progress. These checks may miss a steady service, but must never accept one that needs a decision: the tests' `World`
compares `is_steady` with the full decision in every round.
"""

from collections.abc import Sequence
from typing import Final

from pyswarm.manager.core.orchestrator.named_volumes import awaits_names
from pyswarm.manager.core.tasks.placement import is_eligible
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.core.tasks.task_data import mounted_storage
from pyswarm.manager.core.volumes.locations import follows_volumes
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.states import TaskState

_PENDING: Final = TaskState.PENDING
_RUNNING: Final = TaskState.RUNNING


def is_steady(snapshot: Snapshot, service: Service) -> bool:
    """Whether every slot has exactly one wanted task, which is current, has not ended and may stay where it is."""
    if service.spec.mode.replicated is None or _needs_full_reconcile(service):
        return False
    if snapshot.ids_by(DataLocation, "service", service.spec.name) or awaits_names(snapshot, service):
        return False

    tasks = snapshot.tasks_of_service(service.id)
    wanted = [task for task in tasks if task.is_wanted]
    slots = {task.slot for task in wanted}
    has_one_task_per_replica = len(wanted) == len(slots) == desired_replicas(snapshot, service)
    if not has_one_task_per_replica:
        return False
    has_gap = service.spec.stable_slots and max(slots, default=0) > len(slots)
    if has_gap:
        return False

    # An unwanted task needs a decision if its slot has no other, or while it drains its connections.
    has_unwanted = len(tasks) > len(wanted)
    if has_unwanted and any(task.slot not in slots or task.is_draining_connections for task in tasks):
        return False
    if not all(_fills_slot(task, service.spec_version) for task in wanted):
        return False

    node_ids = {task.node_id for task in wanted if _needs_node(task)}
    constraints = service.spec.task_template.placement.constraints
    return all(_keeps_tasks(node, constraints) for node in map(snapshot.node, node_ids))


def stays_steady(snapshot: Snapshot, old: Task, new: Task) -> bool:
    """Whether a steady service is still steady after this change of one of its tasks, which led to `snapshot`."""
    is_same = old.slot == new.slot and old.desired_state is new.desired_state
    if new.status.named_volumes or not (is_same and _fills_slot(new, old.spec_version)):
        return False
    if old.node_id == new.node_id and (new.node_id or not _needs_node(new)):
        return True
    service, node = snapshot.service(new.service_id), snapshot.node(new.node_id)
    return service is not None and _keeps_tasks(node, service.spec.task_template.placement.constraints)


def _fills_slot(task: Task, spec_version: int) -> bool:
    is_current = task.spec_version == spec_version and task.desired_state is _RUNNING and task.move is None
    if task.port_wait is not None and not task.port_wait.is_over and not _serves(task, task.port_wait.ports):
        return False
    return is_current and not task.is_prefetching and _PENDING <= task.status.state <= _RUNNING


def _serves(task: Task, ports: Sequence[int]) -> bool:
    listeners = task.status.listeners
    return task.status.state is _RUNNING and (listeners is None or set(ports).issubset(listeners.ports))


def _needs_node(task: Task) -> bool:
    return bool(task.node_id) or task.status.state is not _PENDING


def _keeps_tasks(node: Node | None, constraints: Sequence[str]) -> bool:
    return node is not None and not node.status.conditions and is_eligible(node, constraints)


def _needs_full_reconcile(service: Service) -> bool:
    """Whether something may have to be decided even though every slot has its task."""
    spec = service.spec
    return (
        spec.mode.is_job
        or spec.mode.is_per_node
        or spec.schedule is not None
        or spec.move_config.rebalances
        or follows_volumes(spec.task_template)
        or bool(mounted_storage(spec, spec.task_template, 1))
        or service.keeps.identity
        or bool(service.identities)
        or service.hold is not None
        or service.is_stopped
        or bool(service.fallback_version)
        or service.update_status.state.is_in_progress
    )
