"""Keep restored managers from repeating the run of a scheduled job (pure).

A run that the restored state shows as active may have completed since. It goes on only while a node still runs it, and
otherwise counts as failed, which raises an alert. So does a later run, which is stopped. cron.py does the same for a
time that was due before the restore.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_history import age_key
from pyswarm.common.values.object_name import is_object_name
from pyswarm.manager.features.volumes.inventory.outdated_tasks import stopped_for_restore
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import JobStatus, Service, Task, TaskStatus
from pyswarm.proto.model.states import Concurrency, JobState, TaskState
from pyswarm.proto.v1 import node_storage_pb2 as pb

_UNKNOWN_OUTCOME: Final = "its outcome is unknown, because the managers were restored from a state during this run"
_CUT_SHORT: Final = "it was stopped, because the managers were restored from a state before this run"


def end_unplaced_runs(snapshot: Snapshot) -> Iterator[Change]:
    """At the restore, end the runs that have no task on a node. No inventory could show what has become of them."""

    def is_unplaced(tasks: Sequence[Task]) -> bool:
        return not any(task.is_live and task.state >= TaskState.ASSIGNED for task in tasks)

    return _end_runs(snapshot, is_unplaced, {})


def follow_reported_runs(snapshot: Snapshot, node_id: str, inventory: pb.NodeInventory) -> Iterator[Change]:
    """End the runs whose tasks the node no longer runs, and have later runs wait for the tasks that only it knows."""
    running_ids = {task.id for task in inventory.tasks if task.is_running}

    def has_left_node(tasks: Sequence[Task]) -> bool:
        placed = sorted((task for task in tasks if task.state >= TaskState.ASSIGNED), key=age_key)
        newest = {(task.slot or task.node_id): task for task in placed}.values()
        incomplete = (task for task in newest if task.node_id == node_id and task.state is not TaskState.COMPLETE)
        return any(task.id not in running_ids and _predates_restore(snapshot, task) for task in incomplete)

    unplaced: dict[str, Task] = {}
    unknown_starts: dict[str, float] = {}
    for reported in inventory.tasks:
        service = snapshot.service_by_name(reported.service_name)
        is_unknown = reported.is_running and is_object_name(reported.id) and snapshot.task(reported.id) is None
        if is_unknown and service is not None and service.spec.schedule is not None:
            yield Create(_stopping_task(service, node_id, reported))
            unknown_starts[service.id] = reported.started_at
            tasks = snapshot.tasks_of_service(service.id)
            unplaced |= {task.id: task for task in tasks if task.is_live and task.state < TaskState.ASSIGNED}

    yield from _end_runs(snapshot, has_left_node, unknown_starts)

    # A run waits for earlier tasks only before it creates its own.
    yield from (Update(stopped_for_restore(task)) for task in unplaced.values())


def _end_runs(
    snapshot: Snapshot, has_unknown_outcome: Callable[[Sequence[Task]], bool], unknown_starts: Mapping[str, float]
) -> Iterator[Change]:
    """`has_unknown_outcome` gets each active run's tasks. `unknown_starts` are of unknown tasks, by service id."""
    for service in snapshot.services():
        if service.spec.schedule is None:
            continue

        tasks = snapshot.tasks_of_service(service.id)
        runs: list[JobStatus] = []
        for run in (*service.runs, service.job_status):
            ends = run.is_active and has_unknown_outcome([t for t in tasks if t.job_iteration == run.iteration])
            runs.append(replace(run, state=JobState.FAILED, message=_UNKNOWN_OUTCOME) if ends else run)

        if service.id in unknown_starts:
            runs = _with_interrupted_run(runs, service.spec.schedule.concurrency, unknown_starts[service.id])

        changed = replace(service, runs=tuple(runs[:-1]), job_status=runs[-1])
        if changed != service:
            yield Update(changed)


def _with_interrupted_run(runs: list[JobStatus], concurrency: Concurrency, started_at: float) -> list[JobStatus]:
    """Add a failed run for an unknown task, unless one of `runs` accounts for it."""
    # Where runs cannot overlap, an active one has that task, fails when its own node reports, or makes up for it.
    is_covered = concurrency is not Concurrency.ALLOW and any(run.is_active for run in runs)
    if is_covered or runs[-1].message in (_UNKNOWN_OUTCOME, _CUT_SHORT):
        return runs
    interrupted = JobStatus(runs[-1].iteration + 1, JobState.FAILED, started_at, message=_CUT_SHORT)
    return [*(run for run in runs if run.iteration), interrupted]


def _predates_restore(snapshot: Snapshot, task: Task) -> bool:
    return snapshot.cluster is not None and task.created_at <= snapshot.cluster.restored_at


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
