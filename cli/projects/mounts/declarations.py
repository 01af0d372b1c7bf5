"""Read the mounts and the `x-pyswarm` overrides of a Compose project from its tree (no I/O).

Only what the decisions need is read. The stack file parser reports other mistakes later, so an entry that is malformed
is passed on unchanged.
"""

import posixpath
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Table, failure
from pyswarm.cli.compose.known_keys import MOUNT
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import with_entries, without_keys
from pyswarm.cli.compose.volumes import EXCLUSIVE_KEY
from pyswarm.cli.projects.mounts import file_names as names
from pyswarm.cli.projects.mounts.model import MountKind
from pyswarm.cli.projects.mounts.paths import ProjectPaths, display_path
from pyswarm.common.rules.windows import is_windows_path, split_short_mount
from pyswarm.common.specs.mount_text import PROPAGATIONS
from pyswarm.common.specs.volume_options import is_bind_volume
from pyswarm.proto.errors import InvalidStackFile

OVERRIDE_KEY = "x-pyswarm"
_KINDS = {kind.value: kind for kind in (MountKind.FILES, MountKind.DATA, MountKind.MERGE, MountKind.HOST)}
_SHORT_OPTIONS = frozenset({"ro", "rw", "nocopy", "z", "Z", "cached", "delegated", "consistent", *PROPAGATIONS})


class Syntax(Enum):
    BIND = auto()
    NAMED = auto()
    ANONYMOUS = auto()
    OTHER = auto()
    """A tmpfs, an image, or a malformed entry."""


class Container(Struct, frozen=True):
    """A service or one of its companions. `path` is its place in the tree, and `name` is "" for the service's own.

    `spreads` means that the service is global or has several replicas.
    """

    path: str
    service: str
    name: str
    user: str
    is_global: bool
    image: str = ""
    spreads: bool = False


class DeclaredMount(Struct, frozen=True, kw_only=True):
    """An entry of `volumes:`. `source` is as written, and `path` is the `Source.path` if the source is local.

    `volume_key` names the top-level volume through which a bind mount is declared, if there is one.
    """

    container: Container
    node: Node
    syntax: Syntax
    source: str = ""
    target: str = ""
    path: str = ""
    volume_key: str = ""
    read_only: bool = False
    is_exclusive: bool = False
    must_exist: bool = False
    override: MountKind | None = None

    @property
    def is_writable(self) -> bool:
        return not self.read_only and not names.is_input_target(self.target)


class Declarations(Struct, frozen=True):
    """`overrides` are by source path, from the top-level table and from the mounts.

    `mounts` include those through which a service of an inactive profile writes for an active one.
    """

    mounts: tuple[DeclaredMount, ...]
    overrides: Mapping[str, MountKind]
    override_locations: Mapping[str, FilePosition]


def read_declarations(project: Project, paths: ProjectPaths) -> Declarations:
    """Raises InvalidStackFile."""
    reader = _Reader(project, paths)
    map_container_tables(project.tree, reader.read_container)
    reader.mounts += [
        writer
        for writer in _inactive_mounts(project, paths)
        if reader.is_local(writer.path) and _writes_for(writer, reader.mounts, paths)
    ]
    mounts = (mount if reader.is_local(mount.path) else replace(mount, path="") for mount in reader.mounts)
    return Declarations(tuple(mounts), reader.overrides, reader.locations)


def _inactive_mounts(project: Project, paths: ProjectPaths) -> list[DeclaredMount]:
    if project.all_services is None or not project.inactive_services:
        return []
    active = project.all_services.entries.keys() - project.inactive_services
    tree = with_entries(project.tree, {"services": without_keys(project.all_services, active)})
    reader = _Reader(replace(project, tree=tree), paths)
    with suppress(InvalidStackFile):  # the command that activates the service reports it
        map_container_tables(tree, reader.read_container)
    return reader.mounts


def _writes_for(writer: DeclaredMount, mounts: Sequence[DeclaredMount], paths: ProjectPaths) -> bool:
    """Whether an inactive service, such as certbot, writes a directory that active ones only read.

    They need its volume from the start, to see what `compose run` writes. A volume ties them to one node, and the
    service may never run. So that is not done to replicas, or for a mount of the whole project.
    """

    def is_subdirectory(path: str) -> bool:
        return bool(path.strip("./")) and not names.is_file_name(path)

    def overlaps(path: str) -> bool:
        return path == writer.path or bool(paths.below(path, writer.path) or paths.below(writer.path, path))

    if not writer.is_writable or writer.override is not None or not is_subdirectory(writer.path):
        return False
    others = [mount for mount in mounts if is_subdirectory(mount.path) and overlaps(mount.path)]
    return bool(others) and all(mount.read_only and not mount.container.spreads for mount in others)


class _Reader:
    def __init__(self, project: Project, paths: ProjectPaths) -> None:
        self._top = Section(project.tree, "")
        self._paths = paths
        self.mounts: list[DeclaredMount] = []
        self.overrides: dict[str, MountKind] = {}
        self.locations: dict[str, FilePosition] = {}
        table = self._top.section(OVERRIDE_KEY)
        for source, location in table.table.keys.items():
            if (kind := table.choice(source, _KINDS, None)) is not None:
                self._add_override(self._paths.normalize(source), kind, location)

    def read_container(self, section: Section) -> Table:
        services = self._top.section("services")
        key, name = section.path.removeprefix("services."), ""
        if key not in services.table.entries:
            key, _, name = key.rpartition(".sidecars." if ".sidecars." in key else ".pre_start[")
            name = (section.text("name") or f"pre-start-{name[:-1]}") if name.endswith("]") else name
        service = services.section(key)
        is_global = service.section("deploy").text("mode").startswith("global")
        replicas = service.section("deploy").text("replicas") or service.text("scale")
        spreads = is_global or replicas.lstrip("+0") not in ("", "1")
        container = Container(section.path, key, name, section.text("user"), is_global, section.text("image"), spreads)
        self.mounts += [self._read_mount(container, section, node) for node in section.items("volumes")]
        return section.table

    def _read_mount(self, container: Container, parent: Section, node: Node) -> DeclaredMount:
        other = DeclaredMount(container=container, node=node, syntax=Syntax.OTHER)
        entry = Section(node if isinstance(node, Table) else Table({}, {}, node.location), parent.name("volumes"))
        if isinstance(node, Scalar):
            parts = split_short_mount(node.text)
            source, target, *rest = parts if len(parts) > 1 else ("", *parts)
            options = set(rest[0].split(",")) if rest else set()
            if len(rest) > 1 or options - _SHORT_OPTIONS or (len(parts) > 1 and not source):
                return other
            is_bind, read_only = source.startswith(("/", ".", "~")) or is_windows_path(source), "ro" in options
        elif entry.text("type") in ("bind", "volume") and not any(entry.key_errors(MOUNT)):
            source, target = entry.text("source"), entry.text("target")
            is_bind, read_only = entry.text("type") == "bind", entry.flag("read_only")
        else:
            return other
        if not (target.startswith("/") or is_windows_path(target)) or (is_bind and not source):
            return other
        override, volume_key = entry.choice(OVERRIDE_KEY, _KINDS, None), ""
        sections = [entry, entry.section("bind"), entry.section("volume")]
        if source and not is_bind and (device := self._local_device(source)):
            sections.append(self._top.section("volumes").section(source))
            override = override or sections[-1].choice(OVERRIDE_KEY, _KINDS, None)
            volume_key, source, is_bind = source, posixpath.join(device, entry.section("volume").text("subpath")), True
        path = self._paths.normalize(source) if is_bind else ""
        if override is not None and path:
            self._add_override(path, override, node.location)
        elif override is not None and (source or override in (MountKind.HOST, MountKind.MERGE)):
            message = f"{entry.name(OVERRIDE_KEY)}: {override} does not apply to a volume"
            raise failure(node.location, message, "Remove it, or mount a path.")
        return DeclaredMount(
            container=container,
            node=node,
            syntax=Syntax.BIND if is_bind else Syntax.NAMED if source else Syntax.ANONYMOUS,
            source=source,
            target=posixpath.normpath(target),
            path=path,
            volume_key=volume_key,
            read_only=read_only,
            is_exclusive=not read_only and any(section.flag(EXCLUSIVE_KEY) for section in sections),
            must_exist=not entry.section("bind").flag("create_host_path", default=True),
            override=override,
        )

    def _local_device(self, key: str) -> str:
        """Return the local path to which a top-level volume is bound with `o: bind`, or ""."""
        volume = self._top.section("volumes").section(key)
        options = volume.text_map("driver_opts")
        device = options.get("device", "")
        if not device or not is_bind_volume(options) or volume.text("driver") not in ("", "local"):
            return ""
        return device if self.is_local(self._paths.normalize(device)) or volume.get(OVERRIDE_KEY) else ""

    def is_local(self, path: str) -> bool:
        is_absolute = path.startswith("/") or is_windows_path(path)
        return not is_absolute or self.overrides.get(path, MountKind.HOST) is not MountKind.HOST

    def _add_override(self, path: str, kind: MountKind, location: FilePosition) -> None:
        earlier = self.overrides.setdefault(path, kind)
        earlier_location = self.locations.setdefault(path, location)
        if earlier is not kind:
            message = f"{OVERRIDE_KEY} declares {display_path(path)} as {kind}, but as {earlier} at {earlier_location}"
            raise failure(location, message, "Keep one of them: it applies to every mount of that path.")
