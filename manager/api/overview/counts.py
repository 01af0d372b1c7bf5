"""Count the tasks of a node or a service by what they are doing (pure)."""

from collections.abc import Iterable, Sequence
from typing import Final

from pyswarm.common.rules.tasks.health import Assessment
from pyswarm.common.rules.tasks.task_waits import task_error
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.health.counts import ReplicaCounts, service_counts
from pyswarm.manager.core.tasks.placement import is_stopping
from pyswarm.manager.core.tasks.rooms import holds_resources
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.health import HealthReason, HealthState, ServiceHealth
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import reservations_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import overview_pb2 as pb

FAILED_SECONDS: Final = 300.0
"""How long a failed task is counted."""

_ASSIGNED, _RUNNING, _COMPLETE = TaskState.ASSIGNED, TaskState.RUNNING, TaskState.COMPLETE
"""Bound once, because looking up an enum member costs as much as the rest of a loop iteration."""


class TaskCounter:
    """Counts tasks in one snapshot, as visible to one caller."""

    def __init__(self, snapshot: Snapshot, rights: Rights, *, now: float) -> None:
        self._snapshot = snapshot
        self._rights = rights
        self._assessor = Assessor(snapshot, now=now)
        self._failed_since = now - FAILED_SECONDS
        self._reservations: dict[tuple[str, int], Resources] = {}

    def of_service(self, service: Service) -> tuple[ReplicaCounts, ServiceHealth, pb.TaskCounts]:
        replicas = service_counts(self._snapshot, service)
        assessment = self._assessor.assess(service, desired=replicas.desired)
        tasks = self._snapshot.tasks_of_service(service.id)
        counts = self._count(service.id, tasks)
        outdated = [task for task in tasks if task.spec_version != service.spec_version]
        counts.up_to_date = counts.running - self._count(service.id, outdated).running
        if problem := assessment.port_problem:
            counts.not_serving, counts.port_problem = problem.not_serving, problem.message
        if restarts := self._restarts(assessment):
            counts.restarts.CopyFrom(max(restarts.values(), key=lambda r: (not r.is_running, r.count)))
        return replicas, assessment.health, counts

    def restarts_among(self, tasks: Sequence[Task]) -> dict[str, pb.Restarts]:
        """Return the restarts of some tasks of any services, by task id."""
        restarts: dict[str, pb.Restarts] = {}
        for service in filter(None, map(self._snapshot.service, {task.service_id for task in tasks if task.attempt})):
            restarts |= self._restarts(self._assessor.assess(service))
        return {task.id: restarts[task.id] for task in tasks if task.id in restarts}

    def of_node(self, node_id: str) -> pb.TaskCounts:
        tasks = visible_tasks(self._snapshot, self._rights, self._snapshot.tasks_of_node(node_id))
        counts = self._count(node_id, tasks)
        reserved = [self._reservation(task) for task in tasks if holds_resources(task)]
        counts.reserved_nano_cpus = sum([r.nano_cpus for r in reserved])
        counts.reserved_memory_bytes = sum([r.memory_bytes for r in reserved])
        return counts

    def _restarts(self, assessment: Assessment) -> dict[str, pb.Restarts]:
        """Return the restarts of the live tasks that replace exited ones and have yet to prove stable, by task id."""
        return {
            slot.task.id: pb.Restarts(
                count=slot.restarts.count,
                cause=self._rights.mask(slot.restarts.last.cause),
                ended_task_id=slot.restarts.last.task_id,
                is_running=slot.task.state is _RUNNING,
                is_crash_loop=slot.state is HealthState.CRASH_LOOP,
            )
            for slot in assessment.slots
            if slot.live and slot.restarts.last and slot.reason is not HealthReason.READY
        }

    def _count(self, id: str, tasks: Iterable[Task]) -> pb.TaskCounts:
        running = starting = stopping = 0
        pending: list[Task] = []
        failed: list[Task] = []
        for task in tasks:
            state = task.status.state
            if state > _RUNNING:
                if task.status.timestamp >= self._failed_since and state.is_failure:
                    failed.append(task)
            elif task.desired_state > _COMPLETE:
                stopping += is_stopping(self._snapshot, task)
            elif state is _RUNNING:
                running += 1
            elif state >= _ASSIGNED:
                starting += 1
            else:
                pending.append(task)
        counts = pb.TaskCounts(
            id=id, running=running, pending=len(pending), starting=starting, stopping=stopping, failed=len(failed)
        )
        unplaced = next((task for task in pending if task.status.err), None)
        if example := unplaced or max(failed, key=lambda task: task.status.timestamp, default=None):
            counts.problem, counts.problem_task_id = self._rights.mask(task_error(example)), example.id
        return counts

    def _reservation(self, task: Task) -> Resources:
        key = (task.service_id, task.spec_version)
        if (reserved := self._reservations.get(key)) is None:
            revision = self._snapshot.revision_of(task)
            reserved = reservations_of(revision.task_template) if revision else Resources()
            self._reservations[key] = reserved
        return reserved


def visible_tasks(snapshot: Snapshot, rights: Rights, tasks: tuple[Task, ...]) -> tuple[Task, ...]:
    """Return the tasks that the caller may see. For a scoped user, those of a removed service are not among them."""
    if rights.scope is None:
        return tasks
    return tuple(task for task in tasks if (service := snapshot.service(task.service_id)) and rights.can_see(service))
