"""Decide which services a command on a project applies to (pure). steps.py decides in which order `up` deploys."""

from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec.structs import replace

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.profiles import referenced_services
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.compose.trees import services_of, with_services, without_keys
from pyswarm.common.specs.start_dependencies import reachable, with_dependencies
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.objects import Service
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


def with_referenced(project: Project, keys: Sequence[str]) -> frozenset[str]:
    """Like `with_dependencies`, for the keys of a project that is not parsed yet. Unknown keys are kept."""
    services = services_of(project.tree)
    return reachable(keys, lambda key: referenced_services(services[key]) if key in services else ())


def without_absent_dependencies(specs: Sequence[ServiceSpec], deployed: Collection[str]) -> list[ServiceSpec]:
    """For `--no-deps`: do not wait for a service that neither exists nor is among `specs`."""
    present = {*deployed, *(spec.name for spec in specs)}
    return [replace(s, depends_on=tuple(item for item in s.depends_on if item.service in present)) for s in specs]


def without_other_payloads(project: Project, keys: Sequence[str], *, no_deps: bool) -> Project:
    """Drop the secrets and configs of the services that a command leaves alone: their sources need not exist."""
    if not keys:
        return project
    services, owners = services_of(project.tree), running_services(project)

    def needed_by(key: str) -> list[str]:
        same_task = [other for other, owner in owners.items() if owner == owners[key]]
        return same_task if no_deps else [*same_task, *referenced_services(services[key])]

    others = services.keys() - reachable(services.keys() & keys, needed_by)
    stripped = {key: without_keys(services[key].table, ("secrets", "configs")) for key in others}
    return replace(project, tree=with_services(project.tree, stripped))


def in_dependency_order(services: Sequence[Service], names: Collection[str]) -> list[list[Service]]:
    """Return the named services in groups, each of which depends only on earlier ones."""
    specs, remaining = [service.spec for service in services], [s for s in services if s.spec.name in names]
    groups = []
    while remaining:
        pending = {service.spec.name for service in remaining}
        ready = [s for s in remaining if with_dependencies(specs, [s.spec.name]) & pending == {s.spec.name}]
        groups.append(ready or remaining)  # separate deploys can leave a cycle
        remaining = [service for service in remaining if service not in groups[-1]]
    return groups


def with_restarted_dependents(project: Project, keys: Sequence[str]) -> list[str]:
    """Add the services that depend on these with `restart: true`. Raises InvalidStackFile."""
    dependencies = {key: service.options_by_name("depends_on") for key, service in services_of(project.tree).items()}

    def dependents(key: str) -> Iterable[str]:
        return (other for other, options in dependencies.items() if key in options and options[key].flag("restart"))

    return sorted(reachable(keys, dependents))


def build_name_of(image: str) -> str:
    """Return the name of the build that would have made this image, which may be pinned."""
    return image.partition("@")[0].removesuffix(":latest")


def is_switched_on(project: Project, variable: str) -> bool:
    """Read a setting such as COMPOSE_REMOVE_ORPHANS, with the spellings that Compose accepts."""
    return project.environment.get(variable, "").strip().lower() in ("1", "t", "true", "y")
