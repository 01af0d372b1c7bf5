"""Tell a project's own volumes from its external ones, which `down --volumes` must spare (pure).

As under Compose, a volume that the project creates has a label. So it can be recognized without the project's files.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from pyswarm.cli.client.stack_volumes import StackVolume
from pyswarm.cli.compose.document import Table
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.compose.project.trees import table_node, text_node, with_entries
from pyswarm.cli.compose.reader import Section
from pyswarm.common.specs.volume_options import LOCAL
from pyswarm.proto.model.objects import STACK_LABEL


def with_volume_labels(project: Project) -> Project:
    """Return the project with the stack's label on each of its own `local` volumes. Raises InvalidStackFile."""
    labelled = {}
    for key, entry in _volumes(project).items():
        if not _is_external(entry) and entry.text("driver") in ("", LOCAL):
            labels = {name: text_node(text or "", location) for name, text, location in entry.pairs("labels")}
            labels[STACK_LABEL] = text_node(project.name, entry.location)
            labelled[key] = with_entries(entry.table, {"labels": table_node(labels, entry.location)})
    if not labelled:
        return project
    volumes = with_entries(Section(project.tree, "").section("volumes").table, labelled)
    return replace(project, tree=with_entries(project.tree, {"volumes": volumes}))


def declared_names(project: Project) -> set[str]:
    """Return the names of the volumes that the files declare, and not as external. Raises InvalidStackFile."""
    own = ((key, entry) for key, entry in _volumes(project).items() if not _is_external(entry))
    return {entry.text("name") or f"{project.name}_{key}" for key, entry in own}


def without_external(project: Project, volumes: Iterable[StackVolume]) -> list[StackVolume]:
    """Return the volumes that the project's files do not declare as external. Raises InvalidStackFile."""
    external = {_external_name(key, entry) for key, entry in _volumes(project).items() if _is_external(entry)}
    # A placeholder may stand for any text.
    prefixes = tuple(name.partition("{{")[0] for name in external if "{{" in name)
    return [volume for volume in volumes if volume.name not in external and not volume.name.startswith(prefixes)]


def _volumes(project: Project) -> dict[str, Section]:
    section = Section(project.tree, "").section("volumes")
    return {key: section.section(key) for key in section.table.entries}


def _is_external(entry: Section) -> bool:
    return isinstance(entry.get("external"), Table) or entry.flag("external")


def _external_name(key: str, entry: Section) -> str:
    legacy_name = entry.section("external").text("name") if isinstance(entry.get("external"), Table) else ""
    return legacy_name or entry.text("name") or key
