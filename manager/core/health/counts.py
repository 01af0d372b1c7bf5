"""How many tasks a service should have, and how many run or have completed (pure)."""

from collections.abc import Iterable

from msgspec import Struct

from pyswarm.manager.core.tasks.node_support import NodeSupport
from pyswarm.manager.core.tasks.placement import accepts_new_tasks, is_eligible
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.states import TaskState


class ReplicaCounts(Struct, frozen=True):
    """What `service ls` shows as REPLICAS; `completed` counts the tasks of a job's current run."""

    running: int
    desired: int
    completed: int = 0


def service_counts(snapshot: Snapshot, service: Service) -> ReplicaCounts:
    # A task on a lost node stays RUNNING in the store, because no agent can correct it.
    running = snapshot.running_of_service(service.id)
    mode = service.spec.mode
    if service.is_stopped:
        return ReplicaCounts(running, 0)
    if mode.replicated is not None:
        return ReplicaCounts(running, desired_replicas(snapshot, service))
    if mode.global_mode is not None:
        return ReplicaCounts(running, len(_nodes_to_run_on(snapshot, service)))
    tasks = snapshot.tasks_of_service(service.id)
    live = sum([t.is_live for t in tasks])
    completed = len(completed_slots(service, tasks))
    if service.spec.schedule is not None and not service.job_status.is_active:
        return ReplicaCounts(running, 0, completed)
    if mode.replicated_job is not None:
        remaining = mode.replicated_job.total_completions - completed
        return ReplicaCounts(running, min(remaining, mode.replicated_job.max_concurrent or remaining), completed)
    return ReplicaCounts(running, live, completed)


def completed_slots(service: Service, tasks: Iterable[Task]) -> frozenset[int | str]:
    """Return the slots in which one of `tasks` has completed in the present iteration."""
    iteration = service.job_status.iteration
    completed = (t for t in tasks if t.state is TaskState.COMPLETE and t.job_iteration == iteration)
    return frozenset(t.slot or t.node_id for t in completed if t.desired_state < TaskState.REMOVE)


def _nodes_to_run_on(snapshot: Snapshot, service: Service) -> list[Node]:
    """Return the nodes that a global service should run on, whether or not they have its tasks yet."""
    constraints = service.spec.task_template.placement.constraints
    occupied = {task.node_id for task in snapshot.tasks_of_service(service.id) if task.is_live}
    supports = NodeSupport(snapshot, service)
    # A paused node keeps its tasks, but gets no new ones.
    return [
        node
        for node in snapshot.nodes()
        if is_eligible(node, constraints) and (node.id in occupied or (accepts_new_tasks(node) and supports(node)))
    ]
