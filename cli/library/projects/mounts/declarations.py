"""Read the mounts and the `x-pyswarm` overrides of a Compose project from its tree (no I/O).

Only what the decisions need is read. The stack file parser reports other mistakes later, so an entry that is malformed
is passed on unchanged.
"""

import posixpath
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Table, failure
from pyswarm.cli.compose.known_keys import MOUNT
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import with_entries, without_keys
from pyswarm.cli.compose.volumes import EXCLUSIVE_KEY
from pyswarm.cli.library.projects.mounts import file_names as names
from pyswarm.cli.library.projects.mounts.model import MountKind
from pyswarm.cli.library.projects.mounts.paths import ProjectPaths, display_path
from pyswarm.common.rules.node_support.windows import is_windows_path, split_short_mount
from pyswarm.common.specs.storage.mount_text import PROPAGATIONS
from pyswarm.common.specs.storage.volume_options import is_bind_volume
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
    is_limited_per_node: bool = False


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
    mount_locations: Mapping[str, FilePosition]
    """The position of the first mount of each local path."""


class _WrittenMount(NamedTuple):
    """What an entry of `volumes:` says, in either the short or the long syntax."""

    source: str
    target: str
    is_bind: bool
    read_only: bool

    @property
    def is_valid(self) -> bool:
        has_absolute_target = self.target.startswith("/") or is_windows_path(self.target)
        lacks_source = self.is_bind and not self.source
        return has_absolute_target and not lacks_source

    @property
    def syntax(self) -> Syntax:
        if self.is_bind:
            return Syntax.BIND
        return Syntax.NAMED if self.source else Syntax.ANONYMOUS


def read_declarations(project: Project, paths: ProjectPaths) -> Declarations:
    """Raises InvalidStackFile."""
    reader = _Reader(project, paths)
    map_container_tables(project.tree, reader.read_container)

    inactive_writers = [
        mount
        for mount in _inactive_mounts(project, paths)
        if reader.is_local(mount.path) and _writes_for(mount, reader.mounts, paths)
    ]

    # Which absolute paths are local is known only now, when all overrides have been read.
    mounts = [*reader.mounts, *inactive_writers]
    mounts = [mount if reader.is_local(mount.path) else replace(mount, path="") for mount in mounts]

    mount_locations: dict[str, FilePosition] = {}
    for mount in mounts:
        if mount.path:
            mount_locations.setdefault(mount.path, mount.node.location)
    return Declarations(tuple(mounts), reader.overrides, reader.locations, mount_locations)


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
        container = self._container_of(section)
        self.mounts += [self._read_mount(container, section, node) for node in section.items("volumes")]
        return section.table

    def _container_of(self, section: Section) -> Container:
        services = self._top.section("services")
        key = section.path.removeprefix("services.")
        name = ""
        if key not in services.table.entries:
            # A companion is at SERVICE.sidecars.NAME or SERVICE.pre_start[INDEX].
            separator = ".sidecars." if ".sidecars." in key else ".pre_start["
            key, _, name = key.rpartition(separator)
            if name.endswith("]"):
                name = section.text("name") or f"pre-start-{name.removesuffix(']')}"

        service = services.section(key)
        is_global = service.section("deploy").text("mode").startswith("global")
        replicas = service.section("deploy").text("replicas") or service.text("scale")
        spreads = is_global or replicas.lstrip("+0") not in ("", "1")
        is_limited = bool(service.section("deploy").section("placement").text("max_replicas_per_node").lstrip("+0"))
        user, image = section.text("user"), section.text("image")
        return Container(section.path, key, name, user, is_global, image, spreads, is_limited)

    def _read_mount(self, container: Container, parent: Section, node: Node) -> DeclaredMount:
        # For the short syntax, an empty table gives each option of the long syntax its default.
        table = node if isinstance(node, Table) else Table({}, {}, node.location)
        entry = Section(table, parent.name("volumes"))
        written = _parse_short_syntax(node.text) if isinstance(node, Scalar) else _parse_long_syntax(entry)
        if written is None or not written.is_valid:
            return DeclaredMount(container=container, node=node, syntax=Syntax.OTHER)

        override = entry.choice(OVERRIDE_KEY, _KINDS, None)
        option_sections = [entry, entry.section("bind"), entry.section("volume")]

        # A top-level volume that is bound to a local path counts as a bind mount of that path.
        volume_key = ""
        device = self._local_device(written.source) if written.syntax is Syntax.NAMED else ""
        if device:
            volume_key = written.source
            volume = self._top.section("volumes").section(volume_key)
            option_sections.append(volume)
            override = override or volume.choice(OVERRIDE_KEY, _KINDS, None)
            subpath = entry.section("volume").text("subpath")
            written = written._replace(source=posixpath.join(device, subpath), is_bind=True)

        path = self._paths.normalize(written.source) if written.is_bind else ""
        if override is not None:
            if path:
                self._add_override(path, override, node.location)
            else:
                _check_volume_override(entry, written.syntax, override, node.location)

        return DeclaredMount(
            container=container,
            node=node,
            syntax=written.syntax,
            source=written.source,
            target=posixpath.normpath(written.target),
            path=path,
            volume_key=volume_key,
            read_only=written.read_only,
            is_exclusive=not written.read_only and any(section.flag(EXCLUSIVE_KEY) for section in option_sections),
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

        is_local = self.is_local(self._paths.normalize(device))
        return device if is_local or volume.get(OVERRIDE_KEY) else ""

    def is_local(self, path: str) -> bool:
        is_absolute = path.startswith("/") or is_windows_path(path)
        return not is_absolute or self.overrides.get(path, MountKind.HOST) is not MountKind.HOST

    def _add_override(self, path: str, kind: MountKind, location: FilePosition) -> None:
        earlier = self.overrides.setdefault(path, kind)
        earlier_location = self.locations.setdefault(path, location)
        if earlier is not kind:
            message = f"{OVERRIDE_KEY} declares {display_path(path)} as {kind}, but as {earlier} at {earlier_location}"
            raise failure(location, message, "Keep one of them: it applies to every mount of that path.")


def _parse_short_syntax(text: str) -> _WrittenMount | None:
    """Parse `TARGET` or `SOURCE:TARGET[:OPTIONS]`. Return None if the text is malformed."""
    parts = split_short_mount(text)
    if len(parts) == 1:
        return _WrittenMount(source="", target=parts[0], is_bind=False, read_only=False)

    source, target, *rest = parts
    options = set(rest[0].split(",")) if rest else set()
    if not source or len(rest) > 1 or not options <= _SHORT_OPTIONS:
        return None

    is_bind = source.startswith(("/", ".", "~")) or is_windows_path(source)
    return _WrittenMount(source=source, target=target, is_bind=is_bind, read_only="ro" in options)


def _parse_long_syntax(entry: Section) -> _WrittenMount | None:
    """Return None for another type of mount, or if a key is unknown or unsupported."""
    mount_type = entry.text("type")
    if mount_type not in ("bind", "volume") or any(entry.key_errors(MOUNT)):
        return None
    return _WrittenMount(
        source=entry.text("source"),
        target=entry.text("target"),
        is_bind=mount_type == "bind",
        read_only=entry.flag("read_only"),
    )


def _check_volume_override(entry: Section, syntax: Syntax, override: MountKind, at: FilePosition) -> None:
    """An anonymous volume may be declared as files or data, and a named one as nothing. Raises InvalidStackFile."""
    if syntax is Syntax.ANONYMOUS and override in (MountKind.FILES, MountKind.DATA):
        return
    message = f"{entry.name(OVERRIDE_KEY)}: {override} does not apply to a volume"
    raise failure(at, message, "Remove it, or mount a path.")
