"""Divide a release into stages (pure). The orchestrator applies `depends_on` only to a service's first start."""

from collections.abc import Collection, Sequence
from graphlib import TopologicalSorter

from pyswarm.common.specs.start_dependencies import awaited_steps, reachable
from pyswarm.proto.model.spec import ServiceSpec


def stages_of(
    specs: Sequence[ServiceSpec],
    *,
    steps: Collection[str],
    changed: Collection[str],
    unfinished: Collection[str],
    existing: Collection[str],
    pulling: Collection[str] = (),
) -> tuple[tuple[str, ...], ...]:
    """Return the names in each stage. A step runs once its dependencies are up, and before its dependents change.

    `changed` are the services that the release creates or changes, and `unfinished` those that are not up. The services
    that are `pulling` a new image come before their dependents too, which a failed download then leaves alone.
    """
    numbers = _stage_numbers(specs, steps=steps, pending={*changed, *unfinished}, existing=existing, pulling=pulling)
    last = max((number for name, number in numbers.items() if name in changed), default=0)

    stages: list[list[str]] = [[] for _ in range(last + 1)]
    for spec in specs:
        stages[min(numbers[spec.name], last)].append(spec.name)
    return tuple(map(tuple, stages))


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
