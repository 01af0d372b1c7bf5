"""Decide when a project's one-time steps, such as migrations, run again (pure).

Whether a step is outdated follows from stored tasks, so the next `up` finishes what a partial one has left.
"""

from collections.abc import Collection, Mapping, Sequence
from operator import attrgetter

from pyswarm.cli.records import TaskList
from pyswarm.common.rules.storage.mount_claims import data_mounts
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.rules.tasks.slot_history import without_history
from pyswarm.common.specs.start_dependencies import awaited_steps, with_dependencies
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec
from pyswarm.proto.model.states import TaskState, UpdateState


def exited_servers(completed: Collection[str], specs: Sequence[ServiceSpec]) -> list[str]:
    """Return the `completed` services that are no steps: they have ports or routes, and nobody awaits their end."""
    awaited = awaited_steps(specs)
    servers = [spec.name for spec in specs if spec.endpoint_spec.ports or spec.endpoint_spec.routes]
    return [name for name in servers if name in completed and name not in awaited]


def outdated_steps(
    completed: Collection[str], specs: Sequence[ServiceSpec], deployed: Mapping[str, Service], tasks: TaskList
) -> dict[str, str]:
    """Return why each of the `completed` services must run again, leaving out those that need not.

    One must if a service that it depends on, also indirectly, is newer than its last run or has other data than at that
    time. `specs` are the stack's services as they will be after the deploy.
    """
    planned = {spec.name: spec for spec in specs}
    reasons: dict[str, str] = {}
    for step in completed:
        own = without_history(deployed[step], _tasks_of(deployed[step], tasks))
        ran_at = max((task.status.timestamp for task in own if task.state is TaskState.COMPLETE), default=None)
        if ran_at is None:
            continue
        for name in sorted(with_dependencies(specs, [step]) & planned.keys() - {step}):
            if name not in deployed or deployed[name].created_at > ran_at:
                reasons.setdefault(step, f"{name} is new")
            elif _has_other_data(deployed[name], planned[name].task_template, tasks, since=ran_at):
                reasons.setdefault(step, f"{name} has other data")
    return reasons


def _has_other_data(service: Service, planned: TaskSpec, tasks: TaskList, *, since: float) -> bool:
    """Whether the service has written other volumes or host paths since that time, or is about to."""
    known = [task for task in _tasks_of(service, tasks) if task.revision_id in tasks.revisions]
    if not any(task.earlier for task in known):
        return data_mounts(_inferred_template(service, known, tasks, since)) != data_mounts(planned)

    # A failed update may have left the old task running, although its own task is newer.
    running = [task for task in known if task.is_live and task.state is TaskState.RUNNING]
    return any(
        earlier_of(task).data_changed_at > since
        or data_mounts(tasks.revisions[task.revision_id].task_template) != data_mounts(planned)
        for task in running or without_history(service, known)
    )


def _inferred_template(service: Service, known: Sequence[Task], tasks: TaskList, at: float) -> TaskSpec:
    """Return what the service ran at that time or, if its tasks do not reach so far back, the oldest known template.

    This is for tasks without `earlier`: the first ones of their slots, and those of managers up to 0.6.0.
    """
    earlier = [task for task in known if task.created_at <= at]
    # A failed update may have left the old task running, although its own task is newer.
    present = [task for task in earlier if task.is_live or task.status.timestamp > at]
    age = attrgetter("created_at")
    if earlier:
        return tasks.revisions[max(present or earlier, key=age).revision_id].task_template
    if not known:
        return service.spec.task_template

    oldest = tasks.revisions[min(known, key=age).revision_id]
    was_updated_since = oldest.spec_version == service.spec_version and oldest.created_at > at
    was_undone = service.update_status.state is UpdateState.ROLLBACK_COMPLETED
    if was_updated_since and not was_undone and service.previous_spec is not None:
        return service.previous_spec.task_template
    return oldest.task_template


def _tasks_of(service: Service, tasks: TaskList) -> list[Task]:
    return [task for task in tasks.tasks if task.service_id == service.id]
