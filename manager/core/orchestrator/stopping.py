"""Stop a service and start it again (pure).

Being stopped is no part of the spec, so the replica count, the autoscaler's count and the rollback targets stay as they
are. The stopped tasks stay in their slots, with their logs. docs/decisions/235-compose-verbs.md gives the reasons.
"""

from msgspec.structs import replace

from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import CronStatus, Hold, Service
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import TaskState


def reconcile_stopped(snapshot: Snapshot, service: Service) -> Plan:
    """Shut down the live tasks of a stopped service. Nothing else is decided until it is started."""
    reason = ReasonCode.SERVICE_STOPPED.of()
    live = sorted((task for task in snapshot.tasks_of_service(service.id) if task.is_live), key=lambda task: task.id)
    changes = tuple(Update(with_desired_state(task, TaskState.SHUTDOWN, str(reason), reason)) for task in live)
    return Plan(changes, why=str(reason) if changes else "")


def started(service: Service) -> Service:
    """A stopped service waits for its dependencies again, and its schedule skips the runs that were due meanwhile.

    An interrupted run begins again, with its whole time limit.
    """
    if not service.is_stopped:
        return service
    hold = Hold() if service.spec.depends_on else None
    *runs, latest = (replace(r, started_at=0.0) if r.is_active else r for r in (*service.runs, service.job_status))
    cron = CronStatus(forced=service.cron.forced)
    return replace(service, is_stopped=False, hold=hold, cron=cron, job_status=latest, runs=tuple(runs))
