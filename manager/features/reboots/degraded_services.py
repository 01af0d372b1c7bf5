"""Which services are short of replicas for a lasting reason, so that a rolling reboot cannot wait for them (pure)."""

from collections.abc import Iterable
from enum import Enum, auto
from typing import Final

from pyswarm.manager.core.orchestrator.slots import Slot, slots_of
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState

PENDING_SECONDS: Final = 15.0
"""A task that has had no node for this long fits nowhere."""

STARTING_SECONDS: Final = 300.0
"""How long any other task that does not run is waited for."""

CRASH_LOOP_SECONDS: Final = 900.0
STABLE_SECONDS: Final = 60.0
"""A slot with two exits within `CRASH_LOOP_SECONDS` is in a crash loop, until a task has run for this long."""


class _SlotState(Enum):
    SETTLED = auto()
    STARTING = auto()
    STUCK = auto()


def degraded_service_ids(snapshot: Snapshot, *, now: float) -> tuple[str, ...]:
    services = (service for service in snapshot.services() if not service.spec.mode.is_job)
    return tuple(service.id for service in services if _SlotState.STUCK in _slot_states(snapshot, service, now))


def has_starting_tasks(snapshot: Snapshot, service: Service, *, now: float) -> bool:
    """Whether some of the tasks that do not run can still be expected to."""
    return _SlotState.STARTING in _slot_states(snapshot, service, now)


def has_unproven_tasks(snapshot: Snapshot, service: Service, *, created_before: float, now: float) -> bool:
    """Whether a task has yet to run for `STABLE_SECONDS`. Tasks created later count only if they follow an exit."""
    return any(
        task.state is TaskState.RUNNING
        and 0 <= now - task.status.timestamp < STABLE_SECONDS
        and (task.created_at < created_before or _recent_exit_count(service, slot, now) > 0)
        for slot in _slots(snapshot, service)
        for task in slot.live
    )


def last_replicas_on(snapshot: Snapshot, node_id: str, service_ids: Iterable[str], *, now: float) -> Service | None:
    """Return one of the services that runs only on this node, and has no task starting elsewhere.

    A task in a crash loop does not count, even while it runs.
    """
    for service in filter(None, map(snapshot.service, service_ids)):
        slots = (slot for slot in _slots(snapshot, service) if not _is_crash_looping(service, slot, now))
        node_ids = {task.node_id for slot in slots for task in slot.live if not is_missing(snapshot, task)}
        if node_ids == {node_id} and not has_starting_tasks(snapshot, service, now=now):
            return service
    return None


def is_missing(snapshot: Snapshot, task: Task) -> bool:
    if not task.is_wanted:
        return False
    return task.state is not TaskState.RUNNING or task.status.is_shut or is_lost(snapshot.node(task.node_id))


def _slots(snapshot: Snapshot, service: Service) -> Iterable[Slot]:
    return slots_of(service, snapshot.tasks_of_service(service.id)).values()


def _slot_states(snapshot: Snapshot, service: Service, now: float) -> set[_SlotState]:
    return {_slot_state(snapshot, service, slot, now) for slot in _slots(snapshot, service)}


def _slot_state(snapshot: Snapshot, service: Service, slot: Slot, now: float) -> _SlotState:
    missing = [task for task in slot.tasks if is_missing(snapshot, task)]
    if _is_crash_looping(service, slot, now) or any(_is_overdue(task, now) for task in missing):
        return _SlotState.STUCK
    return _SlotState.STARTING if missing else _SlotState.SETTLED


def _is_crash_looping(service: Service, slot: Slot, now: float) -> bool:
    if any(task.state is TaskState.RUNNING and now - task.status.timestamp >= STABLE_SECONDS for task in slot.live):
        return False
    return _recent_exit_count(service, slot, now) >= 2


def _recent_exit_count(service: Service, slot: Slot, now: float) -> int:
    # A program that exits with status 0 at once is restarted like one that fails.
    exits = (task for task in slot.tasks if task.state.is_failure or task.state is TaskState.COMPLETE)
    times = [task.status.timestamp for task in exits if task.spec_version == service.spec_version]
    return sum(now - time < CRASH_LOOP_SECONDS for time in times)


def _is_overdue(task: Task, now: float) -> bool:
    since = task.created_at if task.state < TaskState.RUNNING else task.status.timestamp
    return now - since >= (PENDING_SECONDS if task.state <= TaskState.PENDING else STARTING_SECONDS)
