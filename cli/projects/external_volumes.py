"""Spare a project's external volumes, which the managers cannot tell from those that the stack created (pure)."""

from collections.abc import Iterable

from pyswarm.cli.client.stack_volumes import StackVolume
from pyswarm.cli.compose.document import Table
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.compose.reader import Section


def without_external(project: Project, volumes: Iterable[StackVolume]) -> list[StackVolume]:
    """Return the volumes that the project's files do not declare as external. Raises InvalidStackFile."""
    section = Section(project.tree, "").section("volumes")
    external: set[str] = set()
    for key in section.table.entries:
        entry = section.section(key)
        if isinstance(entry.get("external"), Table):
            external.add(entry.section("external").text("name") or entry.text("name") or key)
        elif entry.flag("external"):
            external.add(entry.text("name") or key)
    # A placeholder may stand for any text.
    prefixes = tuple(name.partition("{{")[0] for name in external if "{{" in name)
    return [volume for volume in volumes if volume.name not in external and not volume.name.startswith(prefixes)]
