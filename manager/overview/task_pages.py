"""Select one page of a list of tasks (pure)."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from pyswarm.manager.access.rights import Rights
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.v1 import overview_pb2 as pb

PAGE_TASKS_MAX: Final = 5000


def task_page(snapshot: Snapshot, rights: Rights, request: pb.ListTaskPageRequest) -> tuple[list[Task], int]:
    """Return the requested tasks, and the length of the whole list."""
    node_id = request.node_id
    tasks = [
        task
        for service, of_service in _candidates(snapshot, request)
        if rights.shows(service) and request.stack in ("", service.stack) and request.service_id in ("", service.id)
        for slot in _slots(of_service)
        for task in (slot if request.with_history or request.task_id else _current(slot, is_whole=not node_id))
    ]
    limit = min(request.limit or PAGE_TASKS_MAX, PAGE_TASKS_MAX)
    return tasks[request.offset : request.offset + limit], len(tasks)


def _candidates(snapshot: Snapshot, request: pb.ListTaskPageRequest) -> Iterator[tuple[Service, Sequence[Task]]]:
    """Yield services by name, each with its tasks by slot and age."""
    if request.task_id:
        task = snapshot.task(request.task_id)
        if task is not None and (service := snapshot.service(task.service_id)) is not None:
            yield service, [each for each in snapshot.tasks_of_service(service.id) if _slot(each) == _slot(task)]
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


def _slots(tasks: Iterable[Task]) -> Iterator[list[Task]]:
    """Yield each slot's tasks, the newest first."""
    slots: defaultdict[int | str, list[Task]] = defaultdict(list)
    for task in tasks:
        slots[_slot(task)].append(task)
    return (slot[::-1] for slot in slots.values())


def _slot(task: Task) -> int | str:
    return task.slot or task.node_id


def _current(slot: list[Task], *, is_whole: bool) -> list[Task]:
    """If `slot` has only the tasks of one node, its newest may have been replaced on another."""
    return [task for task in slot if (task is slot[0] and (is_whole or task.is_wanted)) or not task.state.is_terminal]
