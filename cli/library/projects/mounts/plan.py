"""Rewrite a project's mounts, and describe each of them for the plan (no I/O).

`layout.py` decides which paths are data, and `data_volumes.py` what fills their volumes.
"""

import posixpath
from collections.abc import Iterator, Mapping
from functools import cached_property

from msgspec.structs import replace

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.containers.mounts import SEED_KEY, WRITABLE_KEY
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.external import is_external, name_in_cluster
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import table_node, text_node, with_entries, without_keys
from pyswarm.cli.compose.volumes import EXCLUSIVE_KEY, SINGLE_NODE_KEY
from pyswarm.cli.library.projects.building.builds import ImageBuild
from pyswarm.cli.library.projects.deployed_mounts import DeployedMounts
from pyswarm.cli.library.projects.mounts import file_names as names
from pyswarm.cli.library.projects.mounts.contents import FileType, Sources, is_content
from pyswarm.cli.library.projects.mounts.data_volumes import DataVolumePlanner, FirstContent
from pyswarm.cli.library.projects.mounts.declarations import OVERRIDE_KEY, DeclaredMount, Syntax, read_declarations
from pyswarm.cli.library.projects.mounts.file_images import (
    Shipment,
    ShippedImage,
    describe_ignored,
    images_for,
    shipment_of,
)
from pyswarm.cli.library.projects.mounts.layout import PRIVATE_COPY, DataVolume, lay_out, location_of, override_remedy
from pyswarm.cli.library.projects.mounts.model import MountKind, MountPlan, MountRow
from pyswarm.cli.library.projects.mounts.paths import display_path, path_below
from pyswarm.cli.library.projects.mounts.volume_contents import VolumeContents, file_name_in
from pyswarm.common.specs.storage.database_files import MOUNTED_ALONE, is_database_file
from pyswarm.common.specs.storage.replica_volumes import SLOT, replica_volume_name
from pyswarm.common.specs.storage.volume_options import LOCAL
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.common.values.object_name import stack_service_name

_DATABASE_ALONE_REMEDY = (
    "Move the file into a directory such as ./data, mount that, and give the program the new path. "
    "If it only reads the file, add `:ro`."
)
_OUTSIDE = (
    "is outside the project, but gets a volume of this stack: other projects that mount it see none of its writes, nor "
    "this one theirs. To share data, mount an external volume in each."
)
_UNTRACKED = (
    "is not tracked by git, so once deployed it stays in the volume, even if you delete or rename it. "
    "`git add` it first, or ignore it if it should stay."
)

_Value = str | bool | Mapping[str, "_Value"]


def plan_mounts(
    project: Project, sources: Sources, deployed: DeployedMounts, *, start_empty: bool = False
) -> MountPlan:
    """With `start_empty`, new volumes get only what git tracks, and there are no uploads. Raises InvalidStackFile."""
    return _Rewriter(project, sources, deployed, start_empty=start_empty).run()


class _Rewriter:
    def __init__(self, project: Project, sources: Sources, deployed: DeployedMounts, *, start_empty: bool) -> None:
        self._project = project
        self._sources = sources
        self._deployed = deployed
        self._start_empty = start_empty

        self._declarations = read_declarations(project, sources.paths)
        self._declared_volumes = Section(project.tree, "").section("volumes")
        self._by_container: dict[str, list[DeclaredMount]] = {}
        self._by_named_volume: dict[str, list[DeclaredMount]] = {}
        for mount in self._declarations.mounts:
            self._by_container.setdefault(mount.container.path, []).append(mount)
            if mount.syntax is Syntax.NAMED:
                self._by_named_volume.setdefault(mount.source, []).append(mount)
        self._deployed_sources = {mount.source for mount in deployed.mounts}

        # Each local path is shipped in an image, lies in a volume, or is left to the node.
        self._layout = lay_out(project.name, self._declarations, sources, deployed)
        masks = {path: self._masked_paths(path) for path in self._layout.mounts}
        self._shipments = {
            path: shipment_of(sources.by_path[path], self._layout, sources, masks[path], mounts[0].node.location)
            for path, mounts in self._layout.mounts.items()
            if self._layout.decisions[path].kind is MountKind.FILES
        }
        self._contents = VolumeContents(project.name, self._layout, sources, masks)

        # These are filled while the mounts are rewritten.
        self._builds: dict[str, ImageBuild] = {}
        self._new_volumes: dict[str, Node] = {}
        self._first_contents: dict[str, FirstContent] = {}
        self._rows: list[MountRow] = []
        self._warnings = Warnings()
        self._data_volumes = DataVolumePlanner(
            self._layout, sources, self._contents, deployed, builds=self._builds, warnings=self._warnings
        )

    def run(self) -> MountPlan:
        tree = map_container_tables(self._project.tree, self._rewrite_container)
        tree = self._rewrite_top_level_volumes(tree)
        self._warn_of_unused_overrides()

        project = replace(self._project, tree=tree, warnings=(*self._project.warnings, *self._warnings.lines()))
        return MountPlan(
            project,
            builds=tuple(self._builds.values()),
            rows=tuple(self._rows),
            uploads=tuple(self._data_volumes.uploads),
            merges=self._data_volumes.merges,
        )

    def _rewrite_top_level_volumes(self, tree: Table) -> Table:
        if volumes := self._top_level_volumes():
            tree = with_entries(tree, {"volumes": with_entries(self._declared_volumes.table, volumes)})

        # No mount names a volume any longer that only stood for a local path.
        replaced_keys = {mount.volume_key for mount in self._declarations.mounts if mount.volume_key}
        table = tree.entries.get("volumes")
        if replaced_keys and isinstance(table, Table):
            tree = with_entries(tree, {"volumes": without_keys(table, replaced_keys)})
        return tree

    def _warn_of_unused_overrides(self) -> None:
        if self._project.inactive_services:
            return  # one of them may mount the path
        for path, location in self._declarations.override_locations.items():
            if path not in self._layout.decisions and not path.startswith("/"):
                self._warnings.ignore(location, f"{OVERRIDE_KEY} for {display_path(path)}", "no service mounts it")

    def _masked_paths(self, path: str) -> set[str]:
        """Return the paths in a source over which every container that mounts it has a volume or a tmpfs."""
        masks: list[set[str]] = []
        for mount in self._layout.mounts[path]:
            targets = [other.target for other in self._by_container[mount.container.path] if not other.path]
            masks.append({path_below(target, mount.target) for target in targets} - {""})
        return set.intersection(*masks)

    def _rewrite_container(self, section: Section) -> Table:
        mounts = self._by_container.get(section.path, [])
        if not mounts:
            return section.table

        shipped = [mount for mount in mounts if mount.path in self._shipments]
        images = images_for(self._project.name, shipped, self._shipments, self._sources.directory)
        items: list[Node] = []
        for mount in mounts:
            items.append(self._rewrite_mount(mount, images))
            items += self._nested_data(mount)

        volumes = Sequence(tuple(items), section.table.entries["volumes"].location)
        return with_entries(section.table, {"volumes": volumes})

    def _rewrite_mount(self, mount: DeclaredMount, images: Mapping[str, ShippedImage]) -> Node:
        if mount.path in images:
            return self._files_mount(mount, images[mount.path])
        if mount.path in self._layout.data:
            return self._data_mount(mount, mount.path, mount.target)
        if mount.syntax is Syntax.ANONYMOUS:
            return self._anonymous_mount(mount)
        if mount.syntax is Syntax.NAMED:
            reason = "on one node" if self._is_single_node(mount.source) else "as declared"
            self._add_row(mount, MountKind.VOLUME, reason, self._volume_name(mount.source))
        elif mount.syntax is Syntax.BIND:
            source = self._sources.paths.absolute(mount.path) if mount.path else mount.source
            self._add_row(mount, MountKind.HOST, f"{source} on the node that runs the task; nothing is uploaded")
            if mount.volume_key:
                return _mount_node(mount, {"type": "bind", "source": source})
        return mount.node

    def _files_mount(self, mount: DeclaredMount, image: ShippedImage) -> Node:
        self._builds.setdefault(image.build.name, image.build)
        shipment = self._shipments[mount.path]
        self._warn_of_shipment(mount, shipment)

        reason = self._layout.decisions[mount.path].reason
        reason += describe_ignored(env_files=shipment.env_files, omitted=shipment.omitted)
        containers = {other.container.path for other in self._layout.mounts[mount.path]}
        if mount.is_writable and len(containers) > 1:
            reason += "; other services do not see what it writes"
        self._add_row(mount, MountKind.FILES, reason, image.build.name)

        entries: dict[str, _Value] = {"type": "image", "source": image.build.name, "image": {"subpath": image.subpath}}
        return _mount_node(mount, {**entries, WRITABLE_KEY: not mount.read_only})

    def _warn_of_shipment(self, mount: DeclaredMount, shipment: Shipment) -> None:
        if self._layout.decisions[mount.path].reason == PRIVATE_COPY:
            predicate = (
                "is writable, but stays a private copy for each task, so that its services can spread. What a task "
                f"writes there ends with it. Add `:ro`, or to keep writes on one node, "
                f"{override_remedy(mount.path, MountKind.MERGE)}."
            )
            self._warnings.add(location_of(mount.path, self._declarations), display_path(mount.path), predicate)

        if shipment.source.content:
            self._warn_of_home_directory(mount.path, mount.node.location)

        if shipment.source.type is FileType.MISSING:
            similar = shipment.source.similar_path
            remedy = f"Did you mean {display_path(similar)}?" if similar else "Create it, or correct the path."
            predicate = f"does not exist, so an empty directory is mounted. {remedy}"
            self._warnings.add(mount.node.location, display_path(mount.path), predicate)

    def _warn_of_home_directory(self, path: str, at: FilePosition) -> None:
        if path.startswith("~"):
            self._warnings.add(at, path, "is uploaded from your home directory to the cluster")

    def _nested_data(self, mount: DeclaredMount) -> Iterator[Node]:
        """Yield mounts for the data that lies inside a mount's source but is not in its image or volume."""
        if mount.path not in self._shipments and mount.path not in self._layout.data:
            return
        neighbours = self._by_container[mount.container.path]
        inner_targets = [other.target for other in neighbours if path_below(other.target, mount.target)]

        for path in sorted(self._layout.inner_data(mount.path)):
            relative = self._sources.paths.below(path, mount.path)
            target = f"{mount.target.rstrip('/')}/{relative}"
            is_hidden = any(target == other or path_below(target, other) for other in inner_targets)
            if not is_hidden and self._needs_own_mount(path, inside=mount.path):
                yield self._data_mount(mount, path, target)

    def _needs_own_mount(self, path: str, *, inside: str) -> bool:
        """Whether the data at `path` must be mounted separately in a container that mounts the source `inside`."""
        location = self._layout.data[path]
        if inside in self._shipments:
            # If the whole volume lies inside the source, its mount shows the subpaths too.
            is_volume_inside = bool(self._sources.paths.below(location.volume.path, inside))
            is_shown_already = bool(location.subpath) and is_volume_inside
            return not is_shown_already and not self._is_private(path)

        if location.subpath:
            return False  # the mount of its volume shows it
        if self._is_newer(location.volume, than=self._layout.data[inside].volume):
            return False  # it would hide what programs have written at this path
        return not (self._contents.division(inside).has_files and self._is_private(path))

    def _is_newer(self, volume: DataVolume, *, than: DataVolume) -> bool:
        """Without an override, only a release that could not merge has made a volume that is not mergeable."""
        return volume.is_mergeable and not than.is_mergeable and than.path not in self._declarations.overrides

    def _is_private(self, path: str) -> bool:
        """Whether data is a server's database or logs, which must not tie `.:/app` to that server's node."""
        targets = [mount.target for mount in self._layout.mounts.get(path, ())]
        return bool(targets) and all(names.is_database_target(t) or t.startswith("/var/log") for t in targets)

    def _data_mount(self, mount: DeclaredMount, path: str, target: str) -> Node:
        """`path` is the mount's own source, or data inside it."""
        if path != mount.path:
            mount = replace(mount, source=display_path(path), target=target)
        location = self._layout.data[path]
        volume = location.volume
        subpath = file_name_in(volume) if volume.is_file else location.subpath

        if volume.name not in self._first_contents:
            self._declare_data_volume(volume)
        first_content = self._first_contents[volume.name]

        at = location_of(path, self._declarations)
        if location.is_merged and self._data_volumes.plan_merge(path, volume, subpath, at):
            self._warn_of_merged_files(path, at)
            kind = MountKind.MERGE
            reason = self._data_volumes.merge_reason(path, first_content)
        else:
            kind = MountKind.DATA
            reason = f"{self._layout.decisions[path].reason}; {first_content.description}"

        if mount.container.is_global:
            reason += "; a copy on each node"
        if _is_outside(volume.path):
            reason += "; not shared with other projects"
        # Once it is deployed, mounting the directory instead would leave the data behind.
        is_new = self._deployed.is_known and not volume.is_deployed
        if is_new and location.is_file and not mount.read_only and self._is_database(path):
            raise failure(mount.node.location, f"{display_path(path)} {MOUNTED_ALONE}", _DATABASE_ALONE_REMEDY)
        self._add_row(mount, kind, reason, volume.name)

        options: dict[str, _Value] = {
            # A bind mount hides what the image has at its target.
            "nocopy": True,
            "subpath": subpath,
            "create_subpath": bool(location.subpath) and not location.is_file,
        }
        entries: dict[str, _Value] = {
            "type": "volume",
            "source": volume.name,
            "volume": options,
            SEED_KEY: first_content.seed_image,
            SINGLE_NODE_KEY: not mount.container.is_global,
            EXCLUSIVE_KEY: mount.is_exclusive,
        }
        return _mount_node(mount, entries)

    def _warn_of_merged_files(self, path: str, at: FilePosition) -> None:
        if self._contents.division(path).has_files:
            self._warn_of_home_directory(path, at)

        source = self._sources.by_path.get(path)
        if source is None or not source.is_in_repository or source.is_ignored:
            return
        for entry in self._contents.division(path).sent:
            if is_content(entry) and not entry.is_tracked and not entry.is_ignored:
                self._warnings.add(at, posixpath.normpath(f"{path}/{entry.path}"), _UNTRACKED)

    def _is_database(self, path: str) -> bool:
        source = self._sources.by_path.get(path)
        if source is not None and source.type is FileType.FILE:
            return any(entry.is_database for entry in source.entries)
        return is_database_file(path)

    def _declare_data_volume(self, volume: DataVolume) -> None:
        at = location_of(volume.path, self._declarations)
        if _is_outside(volume.path) and not volume.is_deployed:
            self._warnings.add(at, display_path(volume.path), _OUTSIDE)

        self._first_contents[volume.name] = self._data_volumes.plan_first_content(
            volume, at, start_empty=self._start_empty
        )
        self._declare_volume(volume.name, at, self._data_volumes.labels_of(volume))

    def _anonymous_mount(self, mount: DeclaredMount) -> Node:
        container = mount.container
        service = stack_service_name(self._project.name, container.service)
        name = replica_volume_name(service, container.name, mount.target, is_per_node=container.is_global)
        if self._is_temporary(mount, name):
            self._add_row(mount, MountKind.TEMPORARY, "filled from the image for each task")
            return mount.node

        owner = "node" if container.is_global else "replica"
        self._add_row(mount, MountKind.DATA, f"one volume for each {owner}", name)
        self._declare_volume(name, mount.node.location, {})
        node = _mount_node(mount, {"type": "volume", "source": name, EXCLUSIVE_KEY: not mount.read_only})
        return with_entries(mount.node, node.entries) if isinstance(mount.node, Table) else node

    def _is_temporary(self, mount: DeclaredMount, volume_name: str) -> bool:
        """Whether an anonymous volume only shows what the image has at its target, such as /app/node_modules."""
        if mount.override is not None:
            return mount.override is MountKind.FILES

        exists = volume_name.replace(SLOT, "1") in self._deployed.volumes
        if exists or volume_name in self._deployed_sources:
            return False

        shipped = (other for other in self._by_container[mount.container.path] if other.path in self._shipments)
        is_in_source_tree = any(path_below(mount.target, other.target) for other in shipped)
        return names.is_build_product(mount.target, is_in_source_tree=is_in_source_tree)

    def _declare_volume(self, name: str, at: FilePosition, labels: Mapping[str, _Value]) -> None:
        if (key := self._declared_keys.get(name)) is not None:
            message = f"volumes.{key}: the name {name} is needed for a mount of this project"
            remedy = "Remove the declaration, and mount the path or no source instead."
            raise failure(self._declared_volumes.table.keys[key], message, remedy)
        self._new_volumes[name] = _node({"name": name, "labels": labels}, at)

    @cached_property
    def _declared_keys(self) -> dict[str, str]:
        """The key of each declared volume, by that key and by the volume's name."""
        return {name: key for key in self._declared_volumes.table.keys for name in (key, self._volume_name(key))}

    def _volume_name(self, key: str) -> str:
        return name_in_cluster(self._declared_volumes.section(key), key=key, stack=self._project.name)

    def _is_single_node(self, key: str) -> bool:
        """Whether a declared volume is a plain local one, which the services that name it expect to share."""
        volume = self._declared_volumes.section(key)
        if volume.get(SINGLE_NODE_KEY) is not None:
            return volume.flag(SINGLE_NODE_KEY)

        is_plain = volume.text("driver") in ("", LOCAL) and not volume.pairs("driver_opts") and not is_external(volume)
        users = self._by_named_volume.get(key, [])
        is_per_task = has_placeholder(volume.text("name")) or any(mount.container.is_global for mount in users)
        return is_plain and bool(users) and not is_per_task

    def _top_level_volumes(self) -> dict[str, Node]:
        volumes = dict(self._new_volumes)
        for key in filter(self._is_single_node, self._declared_volumes.table.entries):
            table = self._declared_volumes.section(key).table
            volumes[key] = with_entries(table, {SINGLE_NODE_KEY: Scalar("true", table.location)})
        return volumes

    def _add_row(self, mount: DeclaredMount, kind: MountKind, reason: str, name: str = "") -> None:
        source = display_path(mount.path) if mount.path and mount.source.startswith("/") else mount.source
        self._rows.append(MountRow(mount.container.service, source, mount.target, kind, reason, name, mount.read_only))


def _is_outside(path: str) -> bool:
    """`..` itself is not: it is the source tree of a Compose file in a subdirectory."""
    return path.startswith(("../", "~/")) and not path.endswith("..")


def _mount_node(mount: DeclaredMount, entries: Mapping[str, _Value]) -> Table:
    return _node({**entries, "target": mount.target, "read_only": mount.read_only}, mount.node.location)


def _node(entries: Mapping[str, _Value], at: FilePosition) -> Table:
    """Return a mapping without the values that are false or empty."""

    def child(value: _Value) -> Node:
        if isinstance(value, bool):
            return Scalar("true", at)
        return text_node(value, at) if isinstance(value, str) else _node(value, at)

    return table_node({key: child(value) for key, value in entries.items() if value}, at)
