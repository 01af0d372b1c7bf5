"""Keep restored managers from repeating the run of a job (pure).

A run that the restored state shows as active may have got further since. Its tasks that the nodes still have go on and
report their results, but it gets no others. So it completes or fails, which raises an alert. A later run is stopped,
and fails too. cron.py does the same for a time that was due before the restore.
"""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.values.object_name import is_object_name
from pyswarm.manager.features.volumes.inventory.outdated_tasks import stopped_for_restore
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import JobStatus, Service, Task, TaskStatus
from pyswarm.proto.model.states import Concurrency, JobState, TaskState
from pyswarm.proto.v1 import node_storage_pb2 as pb

_CUT_SHORT: Final = "it was stopped, because the managers were restored from a state before this run"


def mark_restored_runs(snapshot: Snapshot) -> Iterator[Change]:
    """At the restore, mark the active runs, and stop their tasks that have no node."""
    for service in snapshot.services():
        runs = (*service.runs, service.job_status)
        if any(run.is_active for run in runs):
            *earlier, latest = (replace(run, is_restored=True) if run.is_active else run for run in runs)
            yield Update(replace(service, runs=tuple(earlier), job_status=latest))
            yield from _stop_unplaced_tasks(snapshot, service)


def follow_reported_runs(snapshot: Snapshot, node_id: str, inventory: pb.NodeInventory) -> Iterator[Change]:
    """Stop the tasks that the node would start afresh, and have later runs wait for those that only it knows."""
    started_ids = {task.id for task in inventory.tasks if task.started_at}
    for task in snapshot.tasks_of_node(node_id):
        if task.is_live and task.id not in started_ids and _is_of_restored_run(snapshot, task):
            yield Update(stopped_for_restore(task))

    interrupted: dict[str, Service] = {}
    for reported in inventory.tasks:
        service = snapshot.service_by_name(reported.service_name)
        is_unknown = reported.is_running and is_object_name(reported.id) and snapshot.task(reported.id) is None
        if is_unknown and service is not None and service.spec.mode.is_job:
            yield Create(_stopping_task(service, node_id, reported))
            interrupted[service.id] = _with_interrupted_run(service, reported.started_at)

    for service in interrupted.values():
        if service != snapshot.service(service.id):
            yield Update(service)
        # A run waits for earlier tasks only before it creates its own.
        yield from _stop_unplaced_tasks(snapshot, service)


def _is_of_restored_run(snapshot: Snapshot, task: Task) -> bool:
    service = snapshot.service(task.service_id)
    runs = () if service is None else (*service.runs, service.job_status)
    return any(run.is_restored and run.iteration == task.job_iteration for run in runs)


def _stop_unplaced_tasks(snapshot: Snapshot, service: Service) -> Iterator[Change]:
    for task in snapshot.tasks_of_service(service.id):
        if task.is_live and task.state < TaskState.ASSIGNED:
            yield Update(stopped_for_restore(task))


def _with_interrupted_run(service: Service, started_at: float) -> Service:
    """Add a failed run for an unknown task, unless the latest run accounts for it."""
    schedule, latest = service.spec.schedule, service.job_status
    may_overlap = schedule is not None and schedule.concurrency is Concurrency.ALLOW
    is_made_up_for = latest.is_active and not latest.is_restored and not may_overlap
    has_failed_already = latest.is_restored and latest.state is JobState.FAILED
    if is_made_up_for or has_failed_already:
        return service

    earlier = [run for run in (*service.runs, latest) if run.iteration and schedule is not None]
    interrupted = JobStatus(latest.iteration + 1, JobState.FAILED, started_at, message=_CUT_SHORT, is_restored=True)
    return replace(service, runs=tuple(earlier), job_status=interrupted)


def _stopping_task(service: Service, node_id: str, reported: pb.NodeTask) -> Task:
    """It belongs to no run that the service lists, so every run counts it as an earlier one's."""
    return Task(
        reported.id,
        service_id=service.id,
        slot=reported.slot,
        node_id=node_id,
        spec_version=service.spec_version,
        status=TaskStatus(TaskState.RUNNING, reported.started_at, running_at=reported.started_at),
        desired_state=TaskState.SHUTDOWN,
        why="its node reported it after the managers were restored",
        stop_why="its run is unknown to the restored managers",
    )
