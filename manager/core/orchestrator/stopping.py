"""Stop a service and start it again (pure).

Being stopped is no part of the spec, so the replica count, the autoscaler's count and the rollback targets stay as they
are. The stopped tasks stay in their slots, with their logs. docs/contributing/decisions/compose-verbs.md gives the
reasons.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_history import attempts_by_slot, is_dead
from pyswarm.common.rules.tasks.task_ends import was_evicted
from pyswarm.manager.core.health.current_tasks import current_tasks
from pyswarm.manager.core.tasks.rooms import booking_of
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import CronStatus, Hold, Service, Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import TaskState


def reconcile_stopped(snapshot: Snapshot, service: Service) -> Plan:
    """Shut down the live tasks of a stopped service. Nothing else is decided until it is started."""
    slots = attempts_by_slot(service, current_tasks(snapshot, service))
    tasks = [replace(task, booking=None) for attempts in slots for task in _to_stop(snapshot, attempts)]
    reason = ReasonCode.SERVICE_STOPPED.of()
    changes = tuple(
        Update(replace(task, desired_state=TaskState.SHUTDOWN, stop_why=str(reason), stop_reason=reason))
        for task in tasks
    )
    return Plan(changes, why=str(reason) if changes else "")


def _to_stop(snapshot: Snapshot, attempts: Sequence[Task]) -> list[Task]:
    """Return the tasks of a slot that get the stop as their reason.

    The newest records that the slot is to be filled again, even if it is a failed update's. An evicted task must not be
    reinstated later. A slot that is between two tasks gives up its room.
    """
    active = [task for task in attempts if task.is_live or booking_of(snapshot, task)]
    if not active:
        return []
    may_run = [task for task in attempts[:-1] if task in active or (was_evicted(task) and not is_dead(task))]
    return [*may_run, attempts[-1]]


def started(service: Service) -> Service:
    """A stopped service waits for its dependencies again, and its schedule skips the runs that were due meanwhile.

    An interrupted run begins again, with its whole time limit.
    """
    if not service.is_stopped:
        return service
    hold = Hold() if service.spec.depends_on else None
    *runs, latest = (
        replace(run, started_at=0.0, is_restored=False) if run.is_active else run
        for run in (*service.runs, service.job_status)
    )
    cron = CronStatus(forced=service.cron.forced)
    return replace(
        service, is_stopped=False, restore_error="", hold=hold, cron=cron, job_status=latest, runs=tuple(runs)
    )
