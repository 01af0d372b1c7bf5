"""Decide when a project's one-time steps, such as migrations, run again, and what must wait for them (pure).

The managers apply `depends_on` only to a service's first start, so `up` orders later changes itself. Whether a step is
outdated follows from stored tasks, so the next `up` finishes what an interrupted or partial one has left.
"""

from collections.abc import Collection, Mapping, Sequence
from graphlib import TopologicalSorter
from operator import attrgetter

from msgspec.structs import replace

from pyswarm.cli.records import StackDeploy, TaskList
from pyswarm.common.rules.storage.mount_claims import data_mounts
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.rules.tasks.slot_history import without_history
from pyswarm.common.specs.start_dependencies import awaited_steps, reachable, with_dependencies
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


def stages_of(
    deploy: StackDeploy,
    *,
    steps: Collection[str],
    changed: Collection[str],
    unfinished: Collection[str],
    existing: Collection[str],
    pulling: Collection[str] = (),
) -> list[StackDeploy]:
    """Split a deploy, so that a step runs once its dependencies are up, and completes before its dependents change.

    `changed` are the services that the deploy creates or changes, and `unfinished` those that are not up. Each stage
    includes the earlier ones, and the last is the whole deploy. The services that are `pulling` a new image come
    before their dependents too, which a failed download then leaves alone.
    """
    numbers = _stage_numbers(
        deploy.services, steps=steps, pending={*changed, *unfinished}, existing=existing, pulling=pulling
    )
    last = max((number for name, number in numbers.items() if name in changed), default=0)
    stages = []
    for stage in range(last + 1):
        later = frozenset(name for name, number in numbers.items() if stage < min(number, last))
        stages.append(
            replace(
                deploy,
                services=[spec for spec in deploy.services if spec.name not in later],
                retained_services=deploy.retained_services | later,
                recreated_services=frozenset(name for name in deploy.recreated_services if numbers[name] == stage),
                restarted_services=frozenset(name for name in deploy.restarted_services if numbers[name] == stage),
            )
        )
    return stages


def _stage_numbers(
    specs: Sequence[ServiceSpec],
    *,
    steps: Collection[str],
    pending: Collection[str],
    existing: Collection[str],
    pulling: Collection[str],
) -> dict[str, int]:
    """Return the earliest stage of each service. `pending` are the services that change or are not up."""
    by_name = {spec.name: spec for spec in specs}
    graph = {spec.name: [item.service for item in spec.depends_on if item.service in by_name] for spec in specs}

    numbers: dict[str, int] = {}
    for name in TopologicalSorter(graph).static_order():
        all_dependencies = reachable(graph[name], lambda other: graph[other])

        # A step that is about to run awaits all that it depends on, and any other service only its steps.
        if name in steps and name in pending:
            awaited = all_dependencies
        else:
            awaited = awaited_steps([by_name[name]]) & by_name.keys()
        awaited |= all_dependencies.intersection(pulling)

        # The managers order new services among themselves.
        earlier = [other for other in awaited if other in pending and (name in existing or other in existing)]
        with_its_dependencies = max((numbers[other] for other in graph[name]), default=0)
        after_the_earlier = max((numbers[other] + 1 for other in earlier), default=0)
        numbers[name] = max(with_its_dependencies, after_the_earlier)
    return numbers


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
