"""Parse a service's `volumes:` and `tmpfs:`. `volumes.py` parses the top-level volume definitions."""

import posixpath

from msgspec import Struct

from pyswarm.cli.compose.containers.host_settings import string_or_list
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Table, failure, located
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import BIND, IMAGE_MOUNT, MOUNT, TASK_VOLUME, TMPFS, VOLUME_OPTIONS
from pyswarm.cli.compose.merge import drop_replaced
from pyswarm.cli.compose.reader import Section, did_you_mean
from pyswarm.cli.compose.secrets_configs import mode_of
from pyswarm.cli.compose.volumes import EXCLUSIVE_KEY, SINGLE_NODE_KEY, DeclaredVolume, Volumes
from pyswarm.common.rules.node_support.windows import check_named_pipe, is_windows_path, split_short_mount
from pyswarm.common.specs.storage.cluster_volumes import CLUSTER
from pyswarm.common.specs.storage.mount_text import PROPAGATIONS, tmpfs_mount, with_recursion, with_service_propagation
from pyswarm.common.specs.storage.volume_options import EXISTING_VOLUME
from pyswarm.proto.errors import InvalidStackFile, Option, Remedy
from pyswarm.proto.model.spec import Mount, VolumeSpec
from pyswarm.proto.model.states import MountType

WRITABLE_KEY = "x-writable"
SEED_KEY = "x-seed"

_TYPES = {
    "bind": MountType.BIND,
    "volume": MountType.VOLUME,
    "cluster": MountType.VOLUME,
    "tmpfs": MountType.TMPFS,
    "task": MountType.TASK,
    "image": MountType.IMAGE,
    "npipe": MountType.BIND,
}
_ABSOLUTE_TARGET_REMEDY = "Write SOURCE:/path/in/container."
_UNSET_REMEDY = Remedy(
    "Set the variable, load it with ", Option("--env-file", ".env"), ", or give a default value: ${NAME:-/srv}."
)
_ABSOLUTE_PATH_REMEDY = "Write an absolute path that exists on every node."

_IGNORED_OPTIONS = frozenset({"z", "Z", "cached", "delegated", "consistent"})
"""Options for SELinux and Docker Desktop, which Docker's `stack deploy` ignores."""


_TMPFS_DEFAULTS = frozenset({"", "rw", "nosuid", "nodev", "noexec", "mode=1777"})
"""The options that every tmpfs has by default."""
_TMPFS_MODE = 0o1777


class MountSources(Struct, frozen=True):
    """The file's volumes, and the base directories for `./` and `~` in mounts ("": such paths are refused)."""

    volumes: Volumes
    folder: str = ""
    home: str = ""


def mounts_of(service: Section, sources: MountSources, warnings: Warnings) -> tuple[Mount, ...]:
    """Return the service's mounts. Raises InvalidStackFile."""
    entries = [(node, _mount(service, node, sources, warnings)) for node in service.items("volumes")]
    if (tmpfs := service.get("tmpfs")) is not None:
        entries += [
            (tmpfs, _tmpfs(tmpfs.location, service.name("tmpfs"), text)) for text in string_or_list(service, "tmpfs")
        ]
    mounts = drop_replaced(entries, lambda mount: mount.target)
    # An exact repetition is harmless. Two different mounts at one target are left for validation to refuse.
    first_index = {mount.target: index for index, mount in reversed(list(enumerate(mounts)))}
    return tuple(
        mount
        for index, mount in enumerate(mounts)
        if (first := first_index[mount.target]) == index or mounts[first] != mount
    )


def _tmpfs(location: FilePosition, path: str, text: str) -> Mount:
    """Parse a tmpfs mount such as `/run` or `/run:size=64m`."""
    target, _, options = text.partition(":")
    if not target.startswith("/"):
        raise failure(location, f'{path}: "{text}" is not absolute', "Write /path/in/container.")
    extra = [option for option in options.split(",") if option not in _TMPFS_DEFAULTS]
    with located(location, path):
        return tmpfs_mount(target, extra)


def _mount(service: Section, node: Node, sources: MountSources, warnings: Warnings) -> Mount:
    if isinstance(node, Table):
        return _long_mount(Section(node, service.name("volumes")), sources, warnings)
    return _short_mount(service, node, sources, warnings)


def _long_mount(mount: Section, sources: MountSources, warnings: Warnings) -> Mount:
    mount.check_keys(MOUNT, warnings)
    if mount.is_blank("type"):
        raise failure(mount.location, f"{mount.path} has no type", "Write type: volume, bind, tmpfs or task.")
    mount_type = mount.choice("type", _TYPES, MountType.BIND)
    source, target, source_node = mount.text("source"), mount.text("target"), mount.get("source")
    if mount.text("type") == "npipe":
        with located(mount.location, mount.path):
            check_named_pipe(source)
    if not _is_absolute(target):
        raise failure(mount.location, f"{mount.path} needs an absolute target", "Write target: /path/in/container.")
    tmpfs, options, bind = mount.section("tmpfs"), mount.section("volume"), mount.section("bind")
    task, image = mount.section("task"), mount.section("image")
    image.check_keys(IMAGE_MOUNT, warnings)
    task.check_keys(TASK_VOLUME, warnings)
    bind.check_keys(BIND, warnings)
    tmpfs.check_keys(TMPFS, warnings)
    options.check_keys(VOLUME_OPTIONS, warnings)
    for section, own_type in (
        (tmpfs, MountType.TMPFS),
        (options, MountType.TASK if mount_type is MountType.TASK else MountType.VOLUME),
        (bind, MountType.BIND),
        (task, MountType.TASK),
        (image, MountType.IMAGE),
    ):
        if section.table.entries and mount_type is not own_type:
            raise failure(
                section.location, f"{section.path} is only valid for type: {own_type.name.lower()}", "Remove it."
            )
    if mount_type is MountType.TMPFS and source:
        raise failure(mount.location, f"{mount.path}: a tmpfs mount cannot have a source", "Remove source.")
    _check_image_keys(mount, mount_type)
    location = mount.location if source_node is None else source_node.location
    if isinstance(source_node, Scalar):
        _check_source(location, f"{mount.path}.source", source_node, len(source_node.text))
    volume, is_exclusive, is_single_node = DeclaredVolume()[1:]
    if mount_type is MountType.BIND:
        source = _host_path(location, mount.path, source, sources)
    elif mount.text("type") == "cluster":
        source, volume = _cluster_source(location, mount.path, source, sources.volumes)
    elif source and mount_type is MountType.VOLUME:
        source, volume, is_exclusive, is_single_node = _declared_volume(location, mount.path, source, sources.volumes)
    mode = mode_of(tmpfs, _TMPFS_MODE)
    parsed = Mount(
        type=mount_type,
        source=source,
        target=target,
        read_only=mount.flag("read_only"),
        writable=mount.flag(WRITABLE_KEY),
        seed_image=mount.text(SEED_KEY),
        tmpfs_size_bytes=tmpfs.size("size") or task.size("size"),
        in_memory=task.flag("memory"),
        no_copy=options.flag("nocopy") and mount_type is not MountType.TASK,  # a task volume always starts empty
        volume=volume,
        create_source=_creates_source(bind, warnings),
        subpath=options.text("subpath") or image.text("subpath"),
        create_subpath=options.flag("create_subpath"),
        tmpfs_options=() if mode == _TMPFS_MODE else (f"mode={mode:o}",),
        exclusive=(is_exclusive and not mount.flag("read_only"))
        or any(section.flag(EXCLUSIVE_KEY) for section in (mount, options, bind)),
        single_node=is_single_node or mount.flag(SINGLE_NODE_KEY) or options.flag(SINGLE_NODE_KEY),
    )
    recursive = bind.text("recursive", "enabled")
    with located(bind.location, bind.name("recursive")):
        parsed = with_recursion(parsed, recursive)
    propagation = bind.text("propagation")
    with located(bind.location, bind.name("propagation")):
        return with_service_propagation(parsed, propagation)


def _check_image_keys(mount: Section, mount_type: MountType) -> None:
    if mount_type is MountType.IMAGE and mount.is_blank("source"):
        raise failure(mount.location, f"{mount.path}: an image mount needs a source", "Write source: IMAGE.")
    for key, own_type in ((WRITABLE_KEY, MountType.IMAGE), (SEED_KEY, MountType.VOLUME)):
        if (node := mount.get(key)) is not None and mount_type is not own_type:
            raise failure(
                node.location, f"{mount.name(key)} is only valid for type: {own_type.name.lower()}", "Remove it."
            )


def _creates_source(bind: Section, warnings: Warnings) -> bool:
    """Parse `create_host_path`. Earlier releases ignored this key, so an invalid value is only a warning."""
    try:
        return bind.flag("create_host_path")
    except InvalidStackFile:
        bind.ignore("create_host_path", "it must be true or false", warnings)
        return False


def _short_mount(service: Section, node: Node, sources: MountSources, warnings: Warnings) -> Mount:
    text = service.text_of("volumes", node)
    path = service.name("volumes")
    parts = split_short_mount(text)
    if len(parts) > 3:
        raise failure(node.location, f'{path}: "{text}" has too many colons', "Write SOURCE:TARGET[:ro].")
    source, target = parts[:2] if len(parts) > 1 else ("", parts[0])
    if isinstance(node, Scalar) and len(parts) > 1:
        _check_source(node.location, path, node, len(source))
    if not _is_absolute(target):
        raise failure(node.location, f'{path}: target "{target}" is not absolute', _ABSOLUTE_TARGET_REMEDY)
    options = parts[2].split(",") if len(parts) == 3 else []
    for option in options:
        if option in _IGNORED_OPTIONS:
            warnings.add(node.location, f"{path}:", f'option "{option}" is ignored: it has no effect in a cluster')
        elif option not in ("ro", "rw", "nocopy", *PROPAGATIONS):
            raise failure(node.location, f'{path}: option "{option}" is not supported', "Use ro, rw, nocopy or rslave.")
    is_directory = _is_absolute(source) or source.startswith((".", "~"))
    volume, is_exclusive, is_single_node = DeclaredVolume()[1:]
    if is_directory:
        source = _host_path(node.location, path, source, sources)
    elif source:
        source, volume, is_exclusive, is_single_node = _declared_volume(node.location, path, source, sources.volumes)
    parsed = Mount(
        type=MountType.BIND if is_directory else MountType.VOLUME,
        source=source,
        target=target,
        read_only="ro" in options,
        no_copy="nocopy" in options,
        volume=volume,
        exclusive=is_exclusive and "ro" not in options,
        single_node=bool(is_single_node),
    )
    return with_service_propagation(
        parsed, max((opt for opt in options if opt in PROPAGATIONS), key=_permissiveness, default="")
    )


def _is_absolute(path: str) -> bool:
    return path.startswith("/") or is_windows_path(path)


def _permissiveness(propagation: str) -> int:
    """Rank a propagation mode. If several are given, the most permissive one wins."""
    return ("private", "slave", "shared").index(propagation.removeprefix("r"))


def _check_source(location: FilePosition, path: str, scalar: Scalar, length: int) -> None:
    """Refuse a source that an unset variable has emptied or truncated: the data would end up in the wrong place.

    A mount without a source is an anonymous volume, which is removed with its task.
    """
    if any(gap <= length for gap in scalar.gaps):
        raise failure(location, f'{path}: a variable in the source of "{scalar.text}" has no value', _UNSET_REMEDY)
    if not length:
        raise failure(
            location,
            f'{path}: "{scalar.text}" has an empty source',
            "Put a volume name or a host path before the colon.",
        )


def _declared_volume(location: FilePosition, path: str, key: str, volumes: Volumes) -> DeclaredVolume:
    if key not in volumes:
        remedy = did_you_mean(key, volumes) if volumes else f"Declare it at the top level: `volumes: {{{key}: }}`."
        raise failure(location, f'{path}: undefined volume "{key}"', remedy)
    return volumes[key]


def _cluster_source(location: FilePosition, path: str, key: str, volumes: Volumes) -> tuple[str, VolumeSpec]:
    """Return the volume of a mount of type `cluster`. It must exist, unless the file defines it with that driver."""
    if not key or key.startswith("group:"):
        problem = "volume groups are not supported" if key else "a mount of type cluster needs a source"
        raise failure(location, f"{path}: {problem}", "Name one volume as the source.")
    name, volume, *_ = _declared_volume(location, path, key, volumes)
    if volume is not None and volume.driver != CLUSTER:
        raise failure(location, f'{path}: "{key}" is not a cluster volume', "Give it `driver: cluster`.")
    return name, volume or EXISTING_VOLUME


def _host_path(location: FilePosition, path: str, source: str, sources: MountSources) -> str:
    """Return a bind mount's source as an absolute path on the node. Raises InvalidStackFile."""
    if not source:
        raise failure(location, f"{path}: a bind mount needs a source", _ABSOLUTE_PATH_REMEDY)
    if is_windows_path(source):
        return source
    first, _, rest = source.partition("/")
    is_in_home = first == "~"
    base = sources.home if is_in_home else sources.folder
    if not source.startswith("/") and not base.startswith("/"):  # local Windows paths never refer to a node
        raise failure(location, f'{path}: "{source}" is a relative path', _ABSOLUTE_PATH_REMEDY)
    return source if source.startswith("/") else posixpath.normpath(f"{base}/{rest if is_in_home else source}")
