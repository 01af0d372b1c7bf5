"""Decide which services one `up` deploys (pure). steps.py decides in which order."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.spec import ServiceSpec


def named_services(
    stack: str, specs: Sequence[ServiceSpec], keys: Sequence[str], *, owners: Mapping[str, str]
) -> frozenset[str]:
    """Return the services that have these keys in the file, or all without keys. Raises NotFound.

    `owners` maps the key of a service that has joined another's network to the key of the combined service.
    """
    names = frozenset(spec.name for spec in specs)
    selected = set()
    for key in keys:
        name = stack_service_name(stack, owners.get(key, key))
        if name not in names:
            guess = did_you_mean(key, [other.removeprefix(f"{stack}_") for other in names])
            raise NotFound(f"no such service: {key}", remedy=guess or "Check its name, and its profile if it has one.")
        selected.add(name)
    return frozenset(selected) or names


def with_dependencies(specs: Sequence[ServiceSpec], names: Collection[str]) -> frozenset[str]:
    dependencies = {spec.name: [dependency.service for dependency in spec.depends_on] for spec in specs}
    return reachable(names, lambda name: dependencies.get(name, ()))


def build_name_of(image: str) -> str:
    """Return the name of the build that would have made this image, which may be pinned."""
    return image.partition("@")[0].removesuffix(":latest")


def reachable(start: Iterable[str], neighbours: Callable[[str], Iterable[str]]) -> frozenset[str]:
    """Return the transitive closure of `start`."""
    visited, stack = set[str](), list(start)
    while stack:
        if (name := stack.pop()) not in visited:
            visited.add(name)
            stack += neighbours(name)
    return frozenset(visited)
