"""Select one page of a list of tasks (pure)."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Any, Final

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import overview_pb2 as pb

PAGE_TASKS_MAX: Final = 5000


def task_page(snapshot: Snapshot, rights: Rights, request: pb.ListTaskPageRequest) -> tuple[list[Task], int]:
    """Return the requested tasks, and the length of the whole list."""
    tasks = [
        task
        for service, service_tasks in _candidates(snapshot, request)
        if rights.can_see(service) and request.stack in ("", service.stack) and request.service_id in ("", service.id)
        for task in _ordered_tasks(service_tasks, request)
    ]
    limit = min(request.limit or PAGE_TASKS_MAX, PAGE_TASKS_MAX)
    return tasks[request.offset : request.offset + limit], len(tasks)


def _candidates(snapshot: Snapshot, request: pb.ListTaskPageRequest) -> Iterator[tuple[Service, Sequence[Task]]]:
    """Yield services by name, each with its tasks by slot and age."""
    if request.task_id:
        task = snapshot.task(request.task_id)
        if task is not None and (service := snapshot.service(task.service_id)) is not None:
            slot_of = _slot_key(task)
            yield service, [t for t in snapshot.tasks_of_service(service.id) if slot_of(t) == slot_of(task)]
    elif request.node_id:
        by_service: defaultdict[str, list[Task]] = defaultdict(list)
        for task in snapshot.tasks_of_node(request.node_id):
            by_service[task.service_id].append(task)
        yield from ((service, by_service[service.id]) for service in _by_name(map(snapshot.service, by_service)))
    else:
        services = [snapshot.service(request.service_id)] if request.service_id else snapshot.services()
        yield from ((service, snapshot.tasks_of_service(service.id)) for service in _by_name(services))


def _by_name(services: Iterable[Service | None]) -> list[Service]:
    return sorted(filter(None, services), key=lambda service: service.spec.name.casefold())


def _ordered_tasks(tasks: Sequence[Task], request: pb.ListTaskPageRequest) -> list[Task]:
    """Order one service's tasks by slot with the newest first, and leave out the history unless it is requested."""
    if not tasks:
        return []
    slot_of, running = _slot_key(tasks[0]), TaskState.RUNNING
    newest_first = reversed(tasks)  # the sort is stable, so this order holds within each slot
    ordered = sorted(newest_first, key=slot_of)
    if request.with_history or request.task_id:
        return ordered
    # Among the tasks of one node, a slot's newest may have been replaced on another node.
    return [
        task
        for index, task in enumerate(ordered)
        if task.status.state <= running
        or ((index == 0 or slot_of(ordered[index - 1]) != slot_of(task)) and (task.is_wanted or not request.node_id))
    ]


def _slot_key(task: Task) -> "attrgetter[Any]":
    """The slot of a global service's task is its node."""
    return attrgetter("slot" if task.slot else "node_id")
