"""Settle which local paths are data, and which volume holds each of them (pure).

An override wins, then what is deployed, then `classification.py`. A directory inside a data directory is a subpath of
the same volume, so that a program can rename and link files between the two. Only a path that had a volume before its
parent did keeps its own.
"""

import heapq
import posixpath
from collections.abc import Mapping, Sequence

from msgspec import Struct

from pyswarm.cli.compose.document import FilePosition, failure, raise_together
from pyswarm.cli.projects.mounts import file_names as names
from pyswarm.cli.projects.mounts.classification import Decision, classify, embedded_data, is_single_file
from pyswarm.cli.projects.mounts.contents import FileType, Source, Sources
from pyswarm.cli.projects.mounts.declarations import OVERRIDE_KEY, Declarations, DeclaredMount
from pyswarm.cli.projects.mounts.model import DeployedMounts, MountKind
from pyswarm.cli.projects.mounts.paths import display_path
from pyswarm.cli.projects.mounts.volume_names import data_volume_name, path_of_volume
from pyswarm.proto.errors import InvalidStackFile


class DataVolume(Struct, frozen=True):
    """The volume for the local `path`. A single file is the only entry of its volume."""

    name: str
    path: str
    is_file: bool
    is_deployed: bool


class DataLocation(Struct, frozen=True):
    """`subpath` is "" for the volume's own path."""

    volume: DataVolume
    subpath: str = ""
    is_file: bool = False


class Layout(Struct, frozen=True):
    """Everything is keyed by source path. `data` also has the paths that no mount names: data inside a mounted
    directory, and what earlier deployments left.
    """

    mounts: Mapping[str, Sequence[DeclaredMount]]
    decisions: Mapping[str, Decision]
    data: Mapping[str, DataLocation]


def lay_out(stack: str, declarations: Declarations, sources: Sources, deployed: DeployedMounts) -> Layout:
    """Raises InvalidStackFile for sources that cannot be mounted."""
    return _Planner(stack, declarations, sources, deployed).run()


def override_remedy(path: str, kind: MountKind) -> str:
    return f'add `{OVERRIDE_KEY}: {{"{display_path(path)}": {kind}}}` at the top level of the Compose file'


class _Planner:
    def __init__(self, stack: str, declarations: Declarations, sources: Sources, deployed: DeployedMounts) -> None:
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
        self._data: dict[str, DataLocation] = {}
        self._errors: list[InvalidStackFile] = []

    def run(self) -> Layout:
        overrides, deployed = self._declarations.overrides, self._deployed_volumes()
        for path, volume in deployed.items():
            if overrides.get(path, MountKind.DATA) is MountKind.DATA:
                self._data[path] = DataLocation(volume, is_file=volume.is_file)
                self._decisions[path] = Decision(MountKind.DATA, "deployed as data")
        nested_overrides = [path for path in overrides if any(self._paths.below(path, top) for top in self._mounts)]
        pending = sorted((self._paths.absolute(path), path) for path in {*self._mounts, *nested_overrides})
        while pending:  # parents first
            _, path = heapq.heappop(pending)
            if path in self._decisions or (decision := self._decide(path)) is None:
                continue
            if path in deployed:
                decision = decision._replace(reason=f"{decision.reason}; the volume {deployed[path].name} is kept")
            self._decisions[path] = decision
            if decision.kind is MountKind.FILES and any(mount.is_writable for mount in self._mounts.get(path, ())):
                for relative in embedded_data(self._sources.by_path[path]):
                    child = self._paths.join(path, relative)
                    heapq.heappush(pending, (self._paths.absolute(child), child))
        raise_together(self._errors)
        return Layout(self._mounts, self._decisions, self._data)

    def _deployed_volumes(self) -> dict[str, DataVolume]:
        candidates = set(filter(None, (path_of_volume(self._stack, name) for name in self._deployed_names)))
        for path in (*self._sources.by_path, *self._declarations.overrides):
            candidates |= {(path, False), (path, True)}
            while (parent := posixpath.dirname(path)) not in ("", path):
                candidates.add((path := parent, False))
        volumes = (self._volume(path, is_file=is_file) for path, is_file in sorted(candidates, reverse=True))
        return {volume.path: volume for volume in volumes if volume.is_deployed}

    def _volume(self, path: str, *, is_file: bool) -> DataVolume:
        name = data_volume_name(self._stack, path, is_file=is_file)
        return DataVolume(name, path, is_file, name in self._deployed_names)

    def _decide(self, path: str) -> Decision | None:
        """Return None, and record an error, if the source cannot be mounted. Data also gets its location."""
        override, mounts = self._declarations.overrides.get(path), self._mounts.get(path, [])
        if override is MountKind.HOST:
            return Decision(override, f"set by {OVERRIDE_KEY}")
        source, parent = self._sources.by_path[path], self._enclosing_volume(path)
        is_file = is_single_file(source, mounts)
        subpath = self._paths.below(path, parent.path) if parent else ""
        decision = classify(source, mounts) if mounts else Decision(MountKind.DATA, "data inside a mounted directory")
        if override is not None:
            is_absent = override is MountKind.FILES and is_file and source.type is not FileType.FILE
            decision = None if is_absent else Decision(override, f"set by {OVERRIDE_KEY}")
        # A new volume would lack a state file that is missing or is not uploaded, so the file gets its own.
        is_separate = is_file and decision is not None and decision.kind is MountKind.DATA
        if parent is not None and override is not MountKind.FILES and (parent.is_deployed or not is_separate):
            is_maintained = decision is not None and decision.kind is MountKind.FILES and _is_maintained(source, mounts)
            if not is_maintained or (parent.name, subpath) in self._deployed_subpaths:
                self._data[path] = DataLocation(parent, subpath, is_file)
                return Decision(MountKind.DATA, f"inside {display_path(parent.path)}")
        if (error := self._error(source, mounts, is_absent=decision is None)) is not None:
            self._errors.append(error)
            return None
        if decision is not None and decision.kind is MountKind.DATA:
            self._data[path] = DataLocation(self._volume(path, is_file=is_file), is_file=is_file)
        return decision

    def _enclosing_volume(self, path: str) -> DataVolume | None:
        parents = [other for other in self._decisions if self._paths.below(path, other)]
        nearest = max(parents, key=lambda other: len(self._paths.absolute(other)), default="")
        location = self._data.get(nearest)
        return None if location is None or location.is_file else location.volume

    def _error(self, source: Source, mounts: Sequence[DeclaredMount], *, is_absent: bool) -> InvalidStackFile | None:
        path, subject = source.path, display_path(source.path)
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
        return failure(location_of(path, self._declarations), f"{prefix}{subject} {cause}", remedy)


def _is_maintained(source: Source, mounts: Sequence[DeclaredMount]) -> bool:
    """Whether a path inside a data directory is still the author's, such as ./data/nginx.conf."""
    is_tracked = any(entry.is_tracked for entry in source.content)
    if source.type is FileType.FILE:
        return is_tracked or (bool(source.digest) and not names.is_certificate(source.path))
    return is_tracked and all(not mount.is_writable or names.is_config_target(mount.target) for mount in mounts)


def location_of(path: str, declarations: Declarations) -> FilePosition:
    """Return the position that names a path. For data that no mount names, that of the first local mount."""
    mounts = [mount for mount in declarations.mounts if mount.path]
    mount = next((mount for mount in mounts if mount.path == path), None)
    return mount.node.location if mount else declarations.override_locations.get(path, mounts[0].node.location)
