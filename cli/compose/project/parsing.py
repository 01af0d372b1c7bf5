"""Parse a project's tree into a stack, with Compose's meaning of each key."""

from msgspec.structs import replace

from pyswarm.cli.compose.containers.variables import ReadText
from pyswarm.cli.compose.document import failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.parse import StackFile, parse_tree
from pyswarm.cli.compose.project.defaults import with_compose_defaults
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.compose.project.service_keys import as_stack_tree
from pyswarm.cli.compose.trees import services_of
from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX, stack_service_name
from pyswarm.proto.model.states import StartCondition


def stack_of_project(project: Project, read_text: ReadText) -> StackFile:
    """Return the project's stack. Its warnings include the project's. Raises InvalidStackFile."""
    _check_services(project)
    warnings = Warnings()
    tree = as_stack_tree(project.tree, warnings)
    stack = parse_tree(
        tree,
        stack=project.name,
        environment=project.environment,
        read_text=read_text,
        folder=project.directory,
        shortens_names=True,
    )
    dependencies = (dependency for spec in stack.services for dependency in spec.depends_on)
    awaited = {dependency.service for dependency in dependencies if dependency.condition is StartCondition.COMPLETED}
    specs = (
        with_compose_defaults(spec, service, is_awaited=spec.name in awaited)
        for spec, service in zip(stack.services, services_of(tree).values(), strict=True)
    )
    return replace(stack, services=tuple(specs), warnings=(*project.warnings, *warnings.lines(), *stack.warnings))


def _check_services(project: Project) -> None:
    """Refuse what the parser would refuse too, but with the remedy for a project."""
    services = services_of(project.tree)
    if not services and project.inactive_services:
        remedy = "Activate one with --profile NAME or COMPOSE_PROFILES."
        raise failure(project.tree.location, "no service is in an active profile", remedy)
    longest = max(services, key=len, default="")
    name, room = stack_service_name(project.name, longest), NAME_CHARACTERS_MAX - 1 - len(longest)
    if len(name) > NAME_CHARACTERS_MAX and room > 0:
        raise failure(
            services[longest].location,
            f"the service name {name} has more than the {NAME_CHARACTERS_MAX} characters that DNS allows",
            f"Give the project a name of at most {room} characters, with --name or `name:`.",
        )
