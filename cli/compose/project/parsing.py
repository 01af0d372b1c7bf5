"""Parse a project's tree into a stack, with Compose's defaults."""

from msgspec.structs import replace

from pyswarm.cli.compose.containers.variables import ReadText
from pyswarm.cli.compose.parse import StackFile, parse_tree
from pyswarm.cli.compose.project.model import Project


def stack_of_project(project: Project, read_text: ReadText) -> StackFile:
    """Return the project's stack. Its warnings include the project's. Raises InvalidStackFile."""
    stack = parse_tree(
        project.tree, stack=project.name, environment=project.environment, read_text=read_text, folder=project.directory
    )
    return replace(stack, warnings=(*project.warnings, *stack.warnings))
