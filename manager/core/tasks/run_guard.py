"""Keep a job from running twice at once, whether a run is scheduled, late or manual (pure).

A run passes two checks. It begins only if the schedule's concurrency admits it, and it gets tasks only once those of
the earlier runs have stopped. A node that is down may only be cut off, so a job also waits for its tasks.
"""

from collections.abc import Iterable

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.manager.core.tasks.conditions import may_run
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import JobStatus, Node, Service, Task
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import Concurrency, NodeState


def blocking_run(service: Service) -> JobStatus | None:
    """Return the active run because of which a scheduled job may not begin another."""
    schedule = service.spec.schedule
    if schedule is None or schedule.concurrency in (Concurrency.ALLOW, Concurrency.REPLACE):
        return None
    return next((run for run in (*service.runs, service.job_status) if run.is_active), None)


def unfinished_earlier_tasks(snapshot: Snapshot, service: Service, tasks: Iterable[Task]) -> list[Task]:
    """Return the tasks of earlier runs for which the service's current run waits."""
    if _may_overlap(service.spec):
        return []
    iteration = service.job_status.iteration
    return [task for task in tasks if task.job_iteration < iteration and may_still_run(snapshot, service, task)]


def may_still_run(snapshot: Snapshot, service: Service, task: Task) -> bool:
    """Whether the job must reckon with the task."""
    node = snapshot.node(task.node_id)
    return awaited_node(snapshot, service, task) is not None if is_lost(node) else may_run(task, node)


def awaited_node(snapshot: Snapshot, service: Service, task: Task) -> Node | None:
    """Return the task's node if that is down, and the job waits for it rather than run the task elsewhere."""
    node = snapshot.node(task.node_id)
    is_silent = node is not None and node.status.state is NodeState.DOWN and not node.status.has_left
    return node if is_silent and may_run(task, node) and waits_for_silent_nodes(service.spec) else None


def waits_for_silent_nodes(spec: ServiceSpec) -> bool:
    """The task of a global or a one-off job is never run elsewhere."""
    is_retried_elsewhere = spec.mode.replicated_job is not None and spec.task_template.one_off is None
    return is_retried_elsewhere and not _may_overlap(spec) and not always_fails_over(spec)


def describe_node_wait(snapshot: Snapshot, service: Service, tasks: Iterable[Task]) -> str:
    """Return why the job waits for a node that is down, with the remedy; "" if it does not."""
    for task in tasks:
        if (node := awaited_node(snapshot, service, task)) is not None:
            name = node_name(node)
            return (
                f"task {task.id} may still run on node {name}, which is down; "
                f"bring the node back or, if it is off for good, run `pyswarm node rm {name}`"
            )
    return ""


def _may_overlap(spec: ServiceSpec) -> bool:
    return spec.schedule is not None and spec.schedule.concurrency is Concurrency.ALLOW
