"""Stop order (`depends_on`): which services stop before which, and how long that may take (pure).

Removals, drains and a node's shutdown share this rule. docs/contributing/decisions/stop-order.md gives the reasons.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Final

from pyswarm.proto.model.spec import TaskSpec

STOP_SLACK_SECONDS: Final = 15.0
"""How long a dependent may need besides its own stop time: to leave load balancing, and to report its end."""

DependencyGraph = Mapping[str, Collection[str]]
"""By service id: the ids of the services that it depends on directly."""


def direct_dependents(graph: DependencyGraph) -> dict[str, list[str]]:
    """Return the services that each one waits for. A service is listed after all its dependents.

    Services in a cycle, and their dependencies, are left out: they wait for nothing.
    """
    unlisted_dependents = Counter(id for dependencies in graph.values() for id in dependencies)
    order = [id for id in graph if not unlisted_dependents[id]]
    dependents: dict[str, list[str]] = {}
    for id in order:  # grows while it is read
        for dependency in graph.get(id, ()):
            dependents.setdefault(dependency, []).append(id)
            unlisted_dependents[dependency] -= 1
            if not unlisted_dependents[dependency]:
                order.append(dependency)
    return {id: dependents.get(id, []) for id in order}


def wait_limits(dependents: Mapping[str, Collection[str]], templates: Mapping[str, TaskSpec]) -> dict[str, float]:
    """Return how many seconds each service waits at most: the stop times of its longest chain of dependents."""
    limits: dict[str, float] = {}
    for id, dependent_ids in dependents.items():
        ends = (limits[other] + stop_seconds(templates[other]) + STOP_SLACK_SECONDS for other in dependent_ids)
        limits[id] = max(ends, default=0.0)
    return limits


def stop_seconds(task_spec: TaskSpec) -> float:
    """Return how long a task may take to stop before it is killed."""
    return task_spec.container_spec.drain_delay_seconds + task_spec.container_spec.stop_grace_period_seconds
