"""Follow `depends_on` between the services of a stack (pure)."""

from collections.abc import Callable, Collection, Iterable, Sequence

from msgspec.structs import replace

from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import StartCondition


def awaited_steps(specs: Sequence[ServiceSpec]) -> frozenset[str]:
    """Return the services that others wait for to complete."""
    dependencies = (dependency for spec in specs for dependency in spec.depends_on)
    return frozenset(item.service for item in dependencies if item.condition is StartCondition.COMPLETED)


def with_dependencies(specs: Sequence[ServiceSpec], names: Collection[str]) -> frozenset[str]:
    dependencies = {spec.name: [dependency.service for dependency in spec.depends_on] for spec in specs}
    return reachable(names, lambda name: dependencies.get(name, ()))


def past_steps(spec: ServiceSpec, specs: Sequence[ServiceSpec], steps: Collection[str]) -> ServiceSpec:
    """Make a service wait for what these steps need, in place of the steps, which are not going to run."""
    needs = {each.name: each.depends_on for each in specs if each.name in steps}
    skipped = reachable(
        [spec.name], lambda name: (d.service for d in needs.get(name, spec.depends_on) if d.service in needs)
    )
    dependencies = (*(item for name in sorted(skipped) for item in needs.get(name, ())), *spec.depends_on)
    remaining = {item.service: item for item in dependencies if item.service not in steps}
    return replace(spec, depends_on=tuple(remaining.values())) if len(skipped) > 1 else spec


def reachable(start: Iterable[str], neighbours: Callable[[str], Iterable[str]]) -> frozenset[str]:
    """Return the transitive closure of `start`."""
    visited, stack = set[str](), list(start)
    while stack:
        if (name := stack.pop()) not in visited:
            visited.add(name)
            stack += neighbours(name)
    return frozenset(visited)
