"""Settle which local paths are data, and which volume holds each of them (no I/O).

An override wins, then what is deployed, then `classification.py`. A directory inside a data directory is a subpath of
the same volume, so that a program can rename and link files between the two. Only a path that had a volume before its
parent did keeps its own.
"""

import heapq
import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from pyswarm.cli.compose.document import FilePosition, failure, raise_together
from pyswarm.cli.library.projects.deployed_mounts import DeployedMounts
from pyswarm.cli.library.projects.mounts import file_names as names
from pyswarm.cli.library.projects.mounts.classification import (
    Decision,
    classify,
    divide,
    embedded_data,
    is_data_directory,
    is_single_file,
)
from pyswarm.cli.library.projects.mounts.contents import FileType, Source, Sources
from pyswarm.cli.library.projects.mounts.declarations import OVERRIDE_KEY, Container, Declarations, DeclaredMount
from pyswarm.cli.library.projects.mounts.model import MountKind
from pyswarm.cli.library.projects.mounts.paths import PathIndex, display_path
from pyswarm.cli.library.projects.volume_names import data_volume_name, path_of_volume
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import InvalidStackFile

PRIVATE_COPY: Final = "a private copy for each task"


class DataVolume(Struct, frozen=True):
    """The volume for the local `path`. A single file is the only entry of its volume."""

    name: str
    path: str
    is_file: bool
    is_deployed: bool
    is_mergeable: bool


class DataLocation(Struct, frozen=True):
    """`subpath` is "" for the volume's own path. With `is_merged`, the author's files are brought up to date there."""

    volume: DataVolume
    subpath: str = ""
    is_file: bool = False
    is_merged: bool = False


class Layout(Struct, frozen=True):
    """Everything is keyed by source path. `data` also has the paths that no mount names: data inside a mounted
    directory, and what earlier deployments left. `inner` has the paths of `decisions` that lie inside each one.

    `writers` are the containers that can write to each volume.
    """

    mounts: Mapping[str, Sequence[DeclaredMount]]
    decisions: Mapping[str, Decision]
    data: Mapping[str, DataLocation]
    inner: Mapping[str, Sequence[str]]
    writers: Mapping[DataVolume, set[Container]]

    def inner_data(self, path: str) -> list[str]:
        return [other for other in self.inner[path] if other in self.data]


def lay_out(stack: str, declarations: Declarations, sources: Sources, deployed: DeployedMounts) -> Layout:
    """Raises InvalidStackFile."""
    return _Planner(stack, declarations, sources, deployed).run()


def override_remedy(path: str, kind: MountKind) -> str:
    return f'add `{OVERRIDE_KEY}: {{"{display_path(path)}": {kind}}}` at the top level of the Compose file'


class _Planner:
    def __init__(self, stack: str, declarations: Declarations, sources: Sources, deployed: DeployedMounts) -> None:
        self._private_copies = deployed.private_copies
        self._mergeable = deployed.mergeable
        self._unknown = deployed.unanswered - {mount.source for mount in deployed.mounts}
        self._stack = stack
        self._declarations = declarations
        self._sources = sources
        self._paths = sources.paths
        self._deployed_names = deployed.volumes | {mount.source for mount in deployed.mounts}
        self._deployed_subpaths = {(mount.source, mount.subpath) for mount in deployed.mounts}
        self._mounts: dict[str, list[DeclaredMount]] = {}
        for mount in declarations.mounts:
            if mount.path:
                self._mounts.setdefault(mount.path, []).append(mount)
        self._decisions: dict[str, Decision] = {}
        self._overridden = PathIndex(self._paths, declarations.overrides)
        self._decided = PathIndex(self._paths)
        self._data: dict[str, DataLocation] = {}
        self._errors: list[InvalidStackFile] = []

    def run(self) -> Layout:
        overrides = self._declarations.overrides
        deployed = self._deployed_volumes()
        for path, volume in deployed.items():
            if overrides.get(path) not in (MountKind.FILES, MountKind.HOST):
                self._locate(path, volume, is_file=volume.is_file)
                self._decisions[path] = Decision(MountKind.DATA, "deployed as a volume")
                self._decided.add(path)

        # A heap by absolute path: parents come first, because a path may join its parent's volume.
        nested_overrides = filter(PathIndex(self._paths, self._mounts).enclosing, overrides)
        pending = sorted((self._paths.absolute(path), path) for path in {*self._mounts, *nested_overrides})
        while pending:
            _, path = heapq.heappop(pending)
            if path in self._decisions:
                continue
            decision = self._decide(path)
            if decision is None:
                continue

            if path in deployed:
                decision = decision._replace(reason=f"{decision.reason}; the volume {deployed[path].name} is kept")
            self._decisions[path] = decision
            self._decided.add(path)

            # What a task writes to shipped files ends with it, so the data among them needs volumes.
            is_writable = any(mount.is_writable for mount in self._mounts.get(path, ()))
            if decision.kind is MountKind.FILES and is_writable:
                for relative in embedded_data(self._sources.by_path[path]):
                    child = self._paths.join(path, relative)
                    heapq.heappush(pending, (self._paths.absolute(child), child))

        raise_together(self._errors)
        return Layout(self._mounts, self._decisions, self._data, self._inner_paths(), self._writers())

    def _inner_paths(self) -> dict[str, list[str]]:
        inner: dict[str, list[str]] = {path: [] for path in self._decisions}
        for path in self._decisions:
            for parent in self._decided.enclosing(path):
                inner[parent].append(path)
        return inner

    def _writers(self) -> dict[DataVolume, set[Container]]:
        writers: dict[DataVolume, set[Container]] = {}
        for path, location in self._data.items():
            containers = (mount.container for mount in self._mounts.get(path, ()) if mount.is_writable)
            writers.setdefault(location.volume, set()).update(containers)
        return writers

    def _deployed_volumes(self) -> dict[str, DataVolume]:
        # Not every name can be read back, so the names of the project's paths and of their parents are tried too.
        candidates = set(filter(None, (path_of_volume(self._stack, name) for name in self._deployed_names)))
        for path in (*self._sources.by_path, *self._declarations.overrides):
            candidates |= {(path, False), (path, True)}
            candidates |= {(parent, False) for parent in _parents_of(path)}

        volumes = (self._volume(path, is_file=is_file) for path, is_file in sorted(candidates, reverse=True))
        return {volume.path: volume for volume in volumes if volume.is_deployed}

    def _volume(self, path: str, *, is_file: bool) -> DataVolume:
        name = data_volume_name(self._stack, path, is_file=is_file)
        is_deployed = name in self._deployed_names

        override = self._declarations.overrides.get(path)
        if override in (MountKind.MERGE, MountKind.DATA):
            is_mergeable = override is MountKind.MERGE
        else:
            is_mergeable = not is_deployed or name in self._mergeable
        return DataVolume(name, path, is_file, is_deployed, is_mergeable)

    def _locate(self, path: str, volume: DataVolume, *, is_file: bool) -> None:
        overrides = self._declarations.overrides
        override = overrides.get(path) or overrides.get(self._innermost(self._overridden.enclosing(path)))

        is_merged = override is MountKind.MERGE or (volume.is_mergeable and override is not MountKind.DATA)
        self._data[path] = DataLocation(volume, self._paths.below(path, volume.path), is_file, is_merged)

    def _decide(self, path: str) -> Decision | None:
        """Return None, and record an error, if the source cannot be mounted. Data also gets its location."""
        overrides = self._declarations.overrides
        override = overrides.get(path)
        if override is MountKind.HOST:
            return Decision(override, f"set by {OVERRIDE_KEY}")

        source = self._sources.by_path[path]
        mounts = self._mounts.get(path, [])
        is_file = is_single_file(source, mounts)
        decision = self._decide_alone(source, mounts, override)

        parent = self._enclosing_volume(path)
        if parent is not None and override is not MountKind.FILES and self._joins(parent, source, decision):
            self._locate(path, parent, is_file=is_file)
            self._check_spelling(path, parent)
            return Decision(MountKind.DATA, f"inside {display_path(parent.path)}")

        error = self._error(source, mounts, is_absent=decision is None)
        if error is not None:
            self._errors.append(error)
            return None

        if decision is not None and decision.kind is MountKind.DATA:
            if parent is not None and parent.name in self._unknown and parent.path not in overrides:
                self._errors.append(self._unknown_parent_error(path, parent))
            self._locate(path, self._volume(path, is_file=is_file), is_file=is_file)
        return decision

    def _decide_alone(
        self, source: Source, mounts: Sequence[DeclaredMount], override: MountKind | None
    ) -> Decision | None:
        """Decide as if no volume enclosed the source. Return None for a file that must exist and does not."""
        if override is not None:
            is_absent_file = source.type is not FileType.FILE and is_single_file(source, mounts)
            if is_absent_file and override is not MountKind.DATA:
                return None
            kind = MountKind.FILES if override is MountKind.FILES else MountKind.DATA
            return Decision(kind, f"set by {OVERRIDE_KEY}")

        if not mounts:
            return Decision(MountKind.DATA, "data inside a mounted directory")

        decision = classify(source, mounts)
        if decision is not None and self._stays_private(source, mounts):
            return Decision(MountKind.FILES, PRIVATE_COPY)
        return decision

    def _check_spelling(self, path: str, parent: DataVolume) -> None:
        """The subpath must not follow the disk's spelling: a checkout that lacks the path would mount other data."""
        subpath, stored = self._data[path].subpath, self._sources.entry_path(path, parent.path)
        if stored != subpath and (parent.name, subpath) not in self._deployed_subpaths:
            cause = (
                f"{subpath!a} in {display_path(parent.path)} is spelled {stored!a} on this disk, "
                f"and these would be two paths in the volume {parent.name}"
            )
            remedy = "Rename the local one. If this mount was never deployed, you can change the Compose file instead."
            self._errors.append(failure(location_of(path, self._declarations), cause, remedy))

    def _unknown_parent_error(self, path: str, parent: DataVolume) -> InvalidStackFile:
        """Had the node answered, the path might be a part of `parent`. A new volume would hide that data for good."""
        cause = f"{display_path(path)} may have data in the volume {parent.name}, whose node did not answer"
        remedy = (
            "Run the command again when the node is up and runs this release, or after an admin has restored the "
            f"volume on another node: `pyswarm volume restore {parent.name}`."
        )
        return failure(location_of(path, self._declarations), cause, remedy)

    def _stays_private(self, source: Source, mounts: Sequence[DeclaredMount]) -> bool:
        """Whether a volume for this source would take a service from nodes on which it must run, or runs already."""
        writers = {mount.container for mount in mounts if mount.is_writable}
        if writers != {mount.container for mount in mounts} or not any(map(self._needs_own_copies, mounts)):
            return False  # a container that only reads expects to see what the others write
        return divide(source, mounts).has_files and not is_data_directory(source, mounts)

    def _needs_own_copies(self, mount: DeclaredMount) -> bool:
        container = mount.container
        is_deployed_so = (stack_service_name(self._stack, container.service), mount.target) in self._private_copies
        return container.is_global or (container.spreads and (container.is_limited_per_node or is_deployed_so))

    def _joins(self, parent: DataVolume, source: Source, decision: Decision | None) -> bool:
        """Whether a path inside another's volume is a subpath of it, rather than shipped or a volume of its own."""
        subpath = self._paths.below(source.path, parent.path)
        if (parent.name, subpath) in self._deployed_subpaths:
            return True
        if decision is None:
            return True  # the file is absent here, but a program may write it into the volume

        mounts = self._mounts.get(source.path, [])
        override = self._declarations.overrides.get(source.path)
        is_only_data = override is MountKind.DATA or not divide(source, mounts).has_files
        if is_only_data:
            if parent.is_deployed or decision.kind is MountKind.FILES:
                return True
            # A new volume would lack a state file. And a source tree's data is better backed up and moved by itself.
            return not (is_single_file(source, mounts) or self._is_merged_source_tree(parent))

        # Edits of the author's files would never reach a volume that is not merged.
        if not parent.is_mergeable:
            return override is MountKind.MERGE or not _is_maintained(source, mounts)
        return self._files_join(parent, source, decision)

    def _files_join(self, parent: DataVolume, source: Source, decision: Decision) -> bool:
        """The case of `_joins` in which the path has files of the author, and the volume is mergeable."""
        mounts = self._mounts.get(source.path, [])
        if decision.kind is MountKind.DATA:
            return True
        if decision.reason == PRIVATE_COPY:
            return not any(mount.container.is_global for mount in mounts)

        # Programs do not write these for each other, and shipping them leaves the service free to run anywhere.
        if is_single_file(source, mounts):
            return not _is_maintained(source, mounts)
        may_be_in_tree = self._is_merged_source_tree(parent) or parent.path not in self._sources.by_path
        is_better_shipped = all(
            mount.container.is_global or (may_be_in_tree and names.is_config_target(mount.target)) for mount in mounts
        )
        return not is_better_shipped

    def _is_merged_source_tree(self, volume: DataVolume) -> bool:
        source = self._sources.by_path.get(volume.path)
        return source is not None and source.is_source_tree and volume.is_mergeable

    def _enclosing_volume(self, path: str) -> DataVolume | None:
        location = self._data.get(self._innermost(self._decided.enclosing(path)))
        return None if location is None or location.is_file else location.volume

    def _innermost(self, nested_paths: Iterable[str]) -> str:
        return max(nested_paths, key=lambda path: len(self._paths.absolute(path)), default="")

    def _error(self, source: Source, mounts: Sequence[DeclaredMount], *, is_absent: bool) -> InvalidStackFile | None:
        path = source.path
        if source.type is FileType.SPECIAL or (is_absent and names.extension_of(path) == "sock"):
            cause = "is a socket, pipe or device, which cannot be sent to a node"
            remedy = f"Share it through a named volume. To use the node's own, {override_remedy(path, MountKind.HOST)}."
        elif source.type is FileType.LINK:
            cause = f"is a symbolic link to {source.location}, which does not exist"
            remedy = "Create the link's target, or remove the link."
        elif is_absent:
            state = "does not exist" if source.type is FileType.MISSING else "is an empty directory"
            cause = f"{state}, but is mounted like a file"
            remedy = (
                "Create the missing files; the project's instructions may have a step for it. For a file that the "
                f"program itself writes, add `{OVERRIDE_KEY}: {{PATH: data}}` at the top level of the Compose file."
            )
        elif source.type is FileType.MISSING and any(mount.must_exist for mount in mounts):
            cause, remedy = "does not exist, and create_host_path is false", "Create it, or remove create_host_path."
        else:
            return None
        prefix = f"{mounts[0].container.path}.volumes: " if mounts else ""
        return failure(location_of(path, self._declarations), f"{prefix}{display_path(path)} {cause}", remedy)


def _parents_of(path: str) -> Iterator[str]:
    """Yield `a/b` and `a` for `a/b/c`."""
    parent = posixpath.dirname(path)
    if parent not in ("", path):
        yield parent
        yield from _parents_of(parent)


def _is_maintained(source: Source, mounts: Sequence[DeclaredMount]) -> bool:
    """Whether a path inside a data directory is still the author's, such as ./data/nginx.conf."""
    is_tracked = any(entry.is_tracked for entry in source.content)
    if source.type is FileType.FILE:
        is_own = is_tracked or (bool(source.digest) and not names.is_certificate(source.path))
        return is_own and not (names.is_state_file(source.path) and any(mount.is_writable for mount in mounts))
    return is_tracked and all(not mount.is_writable or names.is_config_target(mount.target) for mount in mounts)


def location_of(path: str, declarations: Declarations) -> FilePosition:
    """Return the position that names a path. For data that no mount names, that of the first local mount."""
    first = next(iter(declarations.mount_locations.values()))
    return declarations.mount_locations.get(path) or declarations.override_locations.get(path, first)
