"""Decide which missing host folders `up` creates, and mark the services with what the nodes have.

A replicated service gets a label for each folder, from which the managers choose its node. A global service, and a
system directory that holds no data, gets `create_source`, so that every node creates its own.
"""

import posixpath
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.nodes.requirements import needs_stub
from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.document import Table
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.library.projects.mounts import MountKind
from pyswarm.cli.library.projects.mounts.file_names import is_file_name
from pyswarm.cli.library.projects.summary import MountSummary, Summary
from pyswarm.common.rules.storage.host_folders import (
    DOCKER_ROOT,
    FOLDER_LABEL,
    TO_CREATE,
    host_path,
    is_within,
    protected_folders,
)
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import HostFolder
from pyswarm.proto.model.spec import Mount, ServiceSpec, map_mounts, mounts_of
from pyswarm.proto.model.states import FolderState, MountType
from pyswarm.proto.v1 import needs_pb2, types_pb2

_TIMEOUT_SECONDS: Final = 30.0
_NEVER_CREATED: Final = ("/dev", "/proc", "/sys", DOCKER_ROOT)
_SYSTEM_FILES: Final = frozenset(
    f"/etc/{name}" for name in ("localtime", "timezone", "machine-id", "os-release", "hostname")
)


class FolderPlan(NamedTuple):
    """`notes` say, by path, what happens to a folder."""

    specs: list[ServiceSpec]
    notes: Mapping[str, str]
    warnings: Sequence[str]


async def find_folders(client: ControlClient, specs: Sequence[ServiceSpec]) -> Sequence[needs_pb2.FoundFolder]:
    """Ask the nodes about the services' host paths. Raises SwarmError."""
    asked = [spec for spec in specs if any(map(host_path, mounts_of(spec.task_template)))]
    if not asked:
        return ()
    request = needs_pb2.ListHostFoldersRequest(services=[to_message(spec, types_pb2.ServiceSpec) for spec in asked])
    try:
        return (await needs_stub(client).ListHostFolders(request, timeout=_TIMEOUT_SECONDS)).folders
    except PermissionDenied:
        return ()  # the plan refuses an operator's mounts


def plan_folders(
    project: Project,
    specs: Sequence[ServiceSpec],
    deployed: Mapping[str, ServiceSpec],
    results: Sequence[needs_pb2.FoundFolder],
) -> FolderPlan:
    """Return the specs with their folders' labels and options. What an earlier `up` has decided stays (pure)."""
    must_exist = set(_required_paths(project))

    planned_specs = []
    notes: dict[str, str] = {}
    for spec in specs:
        folders = _ServiceFolders(spec, deployed.get(spec.name), must_exist)
        for result in results:
            if result.service == spec.name:
                folders.add_result(result)
        planned_specs.append(folders.planned_spec())
        notes |= folders.notes

    warnings = [result.warning for result in results if result.warning]
    return FolderPlan(planned_specs, notes, warnings)


class _ServiceFolders:
    """The decisions about one service's folders. They start as deployed, and the nodes' results amend them."""

    def __init__(self, spec: ServiceSpec, deployed: ServiceSpec | None, must_exist: set[str]) -> None:
        self._spec = spec
        self._protected = protected_folders(spec)
        bound = {host_path(mount) for mount in mounts_of(spec.task_template) if mount.type is MountType.BIND}
        self._creatable = set(filter(_may_create, bound - must_exist))

        self._deployed_mounts: dict[str, Mount] = {}
        self._labels: dict[str, str] = {}
        if deployed is not None:
            self._deployed_mounts = {host_path(mount): mount for mount in mounts_of(deployed.task_template)}
            keys = (FOLDER_LABEL + path for path in self._protected)
            self._labels = {key: deployed.labels[key] for key in keys if key in deployed.labels}

        created_before = {path for path, mount in self._deployed_mounts.items() if mount.create_source}
        self._created_on_each_node = created_before & self._creatable
        self.notes: dict[str, str] = {}

    def add_result(self, result: needs_pb2.FoundFolder) -> None:
        folder = from_message(result.folder, HostFolder)
        if folder.path in self._protected:
            self._add_protected_folder(folder, result)
        elif result.is_missing_somewhere and folder.path in self._creatable:
            self._created_on_each_node.add(folder.path)
            self.notes[folder.path] = "created on each node that runs it and lacks it"

    def _add_protected_folder(self, folder: HostFolder, result: needs_pb2.FoundFolder) -> None:
        path = folder.path
        label = _label(folder, is_uniform=result.is_uniform, may_create=path in self._creatable)

        # A label of a deployed service changes only while no task has used the folder, or if that has vanished.
        was_used = result.HasField("known")
        keeps_deployed_label = was_used and path in self._deployed_mounts
        if not keeps_deployed_label:
            self._labels[FOLDER_LABEL + path] = label

        if was_used:
            self.notes[path] = f"used before on {result.known.node_name}"
        elif label == TO_CREATE:
            self.notes[path] = "missing, so it is created; the service then stays on that node"
        elif label:
            self.notes[path] = f"found on {folder.node_name}"

    def planned_spec(self) -> ServiceSpec:
        labels = {key: value for key, value in self._labels.items() if value}
        spec = replace(self._spec, labels={**self._spec.labels, **labels})
        return _creating(spec, self._created_on_each_node) if self._created_on_each_node else spec


def with_folder_notes(summary: Summary, notes: Mapping[str, str]) -> Summary:
    """Say in the plan's rows of host paths what happens to each folder (pure)."""

    def noted(mount: MountSummary) -> MountSummary:
        note = notes.get(posixpath.normpath(mount.row.source)) if mount.row.kind is MountKind.HOST else None
        return replace(mount, row=replace(mount.row, reason=note)) if note else mount

    return replace(summary, mounts=tuple(map(noted, summary.mounts)))


def _label(folder: HostFolder, *, is_uniform: bool, may_create: bool) -> str:
    if folder.state is FolderState.MISSING:
        return TO_CREATE if may_create else ""
    return "" if is_uniform else f"{folder.state.name.lower()}:{folder.node_id}"


def _may_create(path: str) -> bool:
    """Compose would also create a directory in place of a file or a socket, which breaks whatever comes to own it."""
    is_file = path in _SYSTEM_FILES or path.endswith((".sock", ".socket", "_socket")) or is_file_name(path)
    return bool(path) and not is_file and not any(is_within(path, directory) for directory in _NEVER_CREATED)


def _creating(spec: ServiceSpec, paths: Collection[str]) -> ServiceSpec:
    return map_mounts(
        spec, lambda m: replace(m, create_source=True) if m.type is MountType.BIND and host_path(m) in paths else m
    )


def _required_paths(project: Project) -> list[str]:
    """Return the sources of the mounts with `create_host_path: false`."""
    paths = []

    def read(container: Section) -> Table:
        for node in (node for node in container.items("volumes") if isinstance(node, Table)):
            mount = Section(node, container.name("volumes"))
            if not mount.section("bind").flag("create_host_path", default=True):
                paths.append(posixpath.normpath(posixpath.join(project.directory, mount.text("source"))))
        return container.table

    map_container_tables(project.tree, read)
    return paths
