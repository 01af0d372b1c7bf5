"""Sort the services of a project into those that `pyswarm up` deploys, keeps as they are, and removes."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.library.projects.container_labels import ContainerLabels
from pyswarm.cli.library.projects.host_folders import FolderPlan, find_folders, plan_folders
from pyswarm.cli.library.projects.previews import container_labels
from pyswarm.cli.library.projects.replicas import kept_specs
from pyswarm.cli.library.projects.selection import named_services, without_absent_dependencies
from pyswarm.cli.library.projects.volumes.takeover import (
    check_renamed,
    with_machine_constraint,
    with_project_label,
)
from pyswarm.cli.library.up.plan import PlanInputs
from pyswarm.common.specs.start_dependencies import with_dependencies
from pyswarm.common.specs.storage.backup_labels import without_default_backups
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.model.spec import ServiceSpec


class ServiceSelection(Struct, frozen=True, kw_only=True):
    """The services that one command is about."""

    named: frozenset[str]
    """Those on the command line, or else all."""
    selected: frozenset[str]
    """The named ones and their dependencies. Each is either in `specs` or in `kept`."""
    specs: Sequence[ServiceSpec]
    """Those that are deployed as the files define them. Their images are not pinned yet."""
    kept: Mapping[str, ServiceSpec]
    """Those that keep their deployed version because of `--no-recreate`, apart from the number of replicas."""
    orphans: Sequence[str]
    """The deployed services that the files no longer define."""
    removed: frozenset[str]
    """The orphans, if they are to be removed."""
    labels: ContainerLabels
    host_folders: FolderPlan


async def select_services(client: ControlClient, inputs: PlanInputs) -> ServiceSelection:
    """Raises SwarmError."""
    options = inputs.options
    defined = inputs.stack.services
    deployed = inputs.deployed.specs
    translated_project = inputs.translation.mounts.project

    named = named_services(inputs.project.name, defined, options.services, owners=running_services(translated_project))
    selected = named if options.no_deps else with_dependencies(defined, named)
    specs = [with_project_label(spec, inputs.project.default_name) for spec in defined if spec.name in selected]
    if options.no_backups:
        specs = list(map(without_default_backups, specs))
    if options.no_deps and not options.one_off:
        specs = without_absent_dependencies(specs, deployed)

    labels = await container_labels(client, translated_project, deployed)
    specs = labels.add_to(specs)
    specs = with_machine_constraint(specs, list(deployed.values()))

    kept = kept_specs(specs, deployed) if options.no_recreate else {}
    specs = [spec for spec in specs if spec.name not in kept]

    folders_on_nodes = await find_folders(client, specs)
    host_folders = plan_folders(translated_project, specs, deployed, folders_on_nodes)
    specs = host_folders.specs

    orphans = _orphans(inputs)
    removed = frozenset(orphans if options.remove_orphans else ())
    if orphans and not removed:
        new_specs = [spec for spec in specs if spec.name not in deployed]
        check_renamed(new_specs, [deployed[name] for name in orphans])

    return ServiceSelection(
        named=named,
        selected=selected,
        specs=specs,
        kept=kept,
        orphans=orphans,
        removed=removed,
        labels=labels,
        host_folders=host_folders,
    )


def _orphans(inputs: PlanInputs) -> list[str]:
    """A service whose profile is not active is missing from the stack, but the files still define it."""
    active = {spec.name for spec in inputs.stack.services}
    inactive = {stack_service_name(inputs.project.name, key) for key in inputs.project.inactive_services}
    return sorted(inputs.deployed.specs.keys() - active - inactive)
