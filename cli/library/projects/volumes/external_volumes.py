"""Tell a project's own volumes from its external ones, which `down --volumes` must spare (no I/O).

As under Compose, a volume that the project creates has a label. So it can be recognized without the project's files.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable

from msgspec.structs import replace

from pyswarm.cli.client.storage.stack_volumes import StackVolume
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.external import is_external, name_in_cluster
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import table_node, text_node, with_entries
from pyswarm.cli.library.projects.mounts.declarations import Syntax, read_declarations
from pyswarm.cli.library.projects.mounts.paths import ProjectPaths
from pyswarm.common.specs.storage.volume_options import LOCAL, is_cluster_mount, is_named_volume
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import Mount, ServiceSpec, mounts_of


def with_volume_labels(project: Project) -> Project:
    """Return the project with the stack's label on each of its own `local` volumes. Raises InvalidStackFile."""
    labelled = {}
    for key, entry in _volumes(project).items():
        if not is_external(entry) and entry.text("driver") in ("", LOCAL):
            labels = {name: text_node(text or "", location) for name, text, location in entry.pairs("labels")}
            labels[STACK_LABEL] = text_node(project.name, entry.location)
            labelled[key] = with_entries(entry.table, {"labels": table_node(labels, entry.location)})
    if not labelled:
        return project
    volumes = with_entries(Section(project.tree, "").section("volumes").table, labelled)
    return replace(project, tree=with_entries(project.tree, {"volumes": volumes}))


def declared_names(project: Project) -> set[str]:
    """Return the names of the volumes that the files declare, and not as external. Raises InvalidStackFile."""
    own = ((key, entry) for key, entry in _volumes(project).items() if not is_external(entry))
    return {name_in_cluster(entry, key=key, stack=project.name) for key, entry in own}


def deletable_volumes(
    volumes: Collection[StackVolume],
    project: Project | None,
    *,
    removed: Iterable[ServiceSpec],
    remaining: Iterable[ServiceSpec],
) -> list[StackVolume]:
    """Return the volumes that are not external, and that no remaining service mounts. Raises InvalidStackFile."""
    spared = {mount.source for spec in remaining for mount in _named_mounts(spec)}
    spared |= {mount.source for spec in removed for mount in _named_mounts(spec) if not _has_stack_label(mount)}
    if project is not None:
        external = ((key, entry) for key, entry in _volumes(project).items() if is_external(entry))
        spared |= {name_in_cluster(entry, key=key, stack=project.name) for key, entry in external}
    spared_names = _names_among(volumes, spared)
    return [volume for volume in volumes if volume.name not in spared_names]


def volumes_of_services(
    volumes: Collection[StackVolume], specs: Iterable[ServiceSpec], project: Project | None, keys: Collection[str]
) -> list[StackVolume]:
    """Return the volumes that `specs` mount, and the named ones of the services `keys`, which need not be deployed."""
    sources = {mount.source for spec in specs for mount in _named_mounts(spec)}
    if project is not None:
        mounts = read_declarations(project, ProjectPaths((project.directory,), home="/")).mounts
        named = {mount.source for mount in mounts if mount.syntax is Syntax.NAMED and mount.container.service in keys}
        entries = ((key, entry) for key, entry in _volumes(project).items() if key in named)
        sources |= {name_in_cluster(entry, key=key, stack=project.name) for key, entry in entries}
    names = _names_among(volumes, sources)
    return [volume for volume in volumes if volume.name in names]


def unlisted_volumes(stack: str, specs: Iterable[ServiceSpec]) -> list[str]:
    """Return the project's own volumes whose `name` lacks the stack's prefix. The managers do not list those."""
    own = (mount.source for spec in specs for mount in _named_mounts(spec) if _has_stack_label(mount))
    return sorted({name for name in own if not name.startswith(f"{stack}_")})


def cluster_volumes(stack: str, specs: Iterable[ServiceSpec]) -> list[str]:
    """Return the cluster volumes with the stack's prefix, which `down --volumes` does not delete."""
    names = {mount.source for spec in specs for mount in _named_mounts(spec) if is_cluster_mount(mount)}
    return sorted(name for name in names if name.startswith(f"{stack}_"))


class VolumeNames:
    """Finds the volumes that a mount's source names for some task. A placeholder may stand for any text."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = sorted(names)

    def named_by(self, source: str) -> list[str]:
        prefix, placeholder, rest = source.partition("{{")
        first = bisect_left(self._names, prefix)
        if not placeholder:
            return [name for name in self._names[first : first + 1] if name == source]

        end = bisect_right(self._names, prefix, key=lambda name: name[: len(prefix)])
        return [name for name in self._names[first:end] if name.endswith(rest.rpartition("}}")[2])]


def _names_among(volumes: Iterable[StackVolume], sources: Iterable[str]) -> set[str]:
    names = VolumeNames(volume.name for volume in volumes)
    return {name for source in sources for name in names.named_by(source)}


def _named_mounts(spec: ServiceSpec) -> Iterable[Mount]:
    return filter(is_named_volume, mounts_of(spec.task_template))


def _has_stack_label(mount: Mount) -> bool:
    return mount.volume is not None and STACK_LABEL in mount.volume.labels


def _volumes(project: Project) -> dict[str, Section]:
    section = Section(project.tree, "").section("volumes")
    return {key: section.section(key) for key in section.table.entries}
