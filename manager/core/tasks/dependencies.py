"""The `depends_on` relations between a stack's services, as a graph for the stop order (pure)."""

from collections.abc import Iterable

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task


def dependency_graph(snapshot: Snapshot, tasks: Iterable[Task]) -> dict[str, tuple[str, ...]]:
    """Return, by service id, the direct dependencies of these tasks' services, and those of the dependencies in turn.

    Services without dependencies have no entry. Another stack's service never counts, so no user can delay its stop.
    """
    graph: dict[str, tuple[str, ...]] = {}
    unvisited = sorted({task.service_id for task in tasks})
    while unvisited:
        service = snapshot.service(unvisited.pop())
        if service is None or not service.spec.depends_on or not service.stack or service.id in graph:
            continue
        named = (snapshot.service_by_name(dependency.service) for dependency in service.spec.depends_on)
        if ids := sorted({other.id for other in named if other is not None and other.stack == service.stack}):
            graph[service.id] = tuple(ids)
            unvisited += ids
    return graph
