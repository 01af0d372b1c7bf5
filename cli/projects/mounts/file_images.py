"""Describe the images that carry a project's files and the first content of its volumes (pure).

A container's small sources share one image, so twenty mounted files take one build, and an edit changes only the images
of the containers that mount the file. Containers with the same sources share that image. A large source has its own.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from msgspec import Struct

from pyswarm.cli.compose.document import FilePosition, failure
from pyswarm.cli.projects.build_inputs import literal_pattern
from pyswarm.cli.projects.builds import ImageBuild, image_name
from pyswarm.cli.projects.mounts import file_names as names
from pyswarm.cli.projects.mounts.classification import is_needed
from pyswarm.cli.projects.mounts.contents import BYTES_MAX, FILES_MAX, Entry, FileType, Source, Sources, is_content
from pyswarm.cli.projects.mounts.declarations import DeclaredMount
from pyswarm.cli.projects.mounts.layout import DataVolume, Layout, override_remedy
from pyswarm.cli.projects.mounts.model import MountKind, Upload
from pyswarm.cli.projects.mounts.paths import display_path
from pyswarm.cli.projects.mounts.volume_names import short_hash, slug
from pyswarm.common.values.units import format_bytes

_BUNDLED_BYTES_MAX = 1024**2
_EMPTY_DIRECTORY = ".pyswarm-empty"
_DEVELOPER = "1000:1000"
"""The owner of a checkout on most Linux machines, and so the user whom images for development run as."""
_NUMERIC_USER = re.compile(r"[0-9]{1,9}(:[0-9]{1,9})?")
_SQLITE_SUFFIXES = ("-wal", "-shm", "-journal")


class Shipment(Struct, frozen=True):
    """What is sent of a source. `selection` has relative paths, each included or not; a later one wins.

    `omitted` are the ignored files and directories that stay behind, and `env_files` the ignored `.env` files that
    are sent.
    """

    source: Source
    selection: tuple[tuple[str, bool], ...]
    omitted: tuple[str, ...]
    size_bytes: int
    has_private_files: bool
    env_files: tuple[str, ...]


class ShippedImage(Struct, frozen=True):
    build: ImageBuild
    subpath: str


class Seed(Struct, frozen=True):
    """An empty seed provides only directories, or an empty file."""

    build: ImageBuild
    is_empty: bool
    upload: Upload | None = None


def shipment_of(source: Source, layout: Layout, sources: Sources, masked: Iterable[str], at: FilePosition) -> Shipment:
    """`masked` are relative paths that other mounts hide from every container. Raises InvalidStackFile."""
    selection = dict.fromkeys(masked, False)
    for path, decision in layout.decisions.items():
        if not (relative := sources.paths.below(path, source.path)):
            continue
        if decision.kind is not MountKind.FILES:
            selection[relative] = False
            if path in layout.data and layout.data[path].is_file:
                # SQLite would replay the developer's journal into the cluster's database.
                selection |= dict.fromkeys((relative + suffix for suffix in _SQLITE_SUFFIXES), False)
        elif path not in layout.mounts:  # an override includes it
            selection[relative] = True
    entries, omitted = [], []
    for entry in source.entries:
        is_selected = _selected(entry.path, selection)
        if is_selected is None and entry.is_ignored and not is_needed(entry, source):
            selection[entry.path] = False
            omitted += [entry.path] if is_content(entry) else []
        elif entry.type is FileType.SPECIAL:
            selection[entry.path] = False
        elif is_selected is not False:
            entries.append(entry)
    remedy = (
        "Mount only what the service needs, or list the rest in .gitignore. If the nodes have it, "
        f"{override_remedy(source.path, MountKind.HOST)}."
    )
    _check_sendable(source, entries, at, remedy)
    size_bytes, has_private_files = sum(e.size_bytes for e in entries), any(e.is_private for e in entries)
    env_files = tuple(sorted(e.path for e in entries if e.is_ignored and names.name_of(e.path).startswith(".env")))
    return Shipment(
        source, tuple(sorted(selection.items())), tuple(sorted(omitted)), size_bytes, has_private_files, env_files
    )


def _selected(path: str, selection: Mapping[str, bool]) -> bool | None:
    while path and path not in selection:
        path = path.rpartition("/")[0]
    return selection.get(path)


def _check_sendable(source: Source, entries: Sequence[Entry], at: FilePosition, remedy: str) -> None:
    subject = display_path(source.path)
    if unreadable := next((entry.unreadable for entry in entries if entry.unreadable), ""):
        message = f"cannot upload {subject}: you have no permission to read {unreadable}"
        raise failure(at, message, f"Make it readable for your user. Otherwise: {remedy[0].lower()}{remedy[1:]}")
    if sum(entry.file_count for entry in entries) > FILES_MAX:
        raise failure(at, f"cannot upload {subject}: it has more than {FILES_MAX:,} files", remedy)
    if sum(entry.size_bytes for entry in entries) > BYTES_MAX:
        raise failure(at, f"cannot upload {subject}: it is larger than {format_bytes(BYTES_MAX)}", remedy)


def images_for(
    stack: str, mounts: Sequence[DeclaredMount], shipments: Mapping[str, Shipment], directory: Path
) -> dict[str, ShippedImage]:
    """Return the image of each source that one container mounts. `directory` is the project's real path."""
    groups: dict[tuple[str, Path], list[Shipment]] = {}
    for path in sorted({mount.path for mount in mounts}):
        source = shipments[path].source
        is_inside = source.location.is_relative_to(directory) or not source.entries
        context = (
            directory if is_inside else source.location.parent if source.type is FileType.FILE else source.location
        )
        is_bundled = is_inside and shipments[path].size_bytes <= _BUNDLED_BYTES_MAX
        groups.setdefault(("" if is_bundled else path, context), []).append(shipments[path])
    images: dict[str, ShippedImage] = {}
    for (_, context), group in groups.items():
        paths = [shipment.source.path for shipment in group]
        owner = _owner(group, [mount for mount in mounts if mount.path in paths])
        name = image_name(stack, f"files-{slug(paths[0])}-{short_hash(repr((paths, owner)))}")
        subpaths = {shipment.source.path: _subpath(shipment.source, context) for shipment in group}
        patterns = ["*"]
        # An inner source comes later, because it may need what the outer one leaves out.
        for shipment in sorted((item for item in group if item.source.entries), key=lambda item: item.source.location):
            patterns += _patterns(subpaths[shipment.source.path], shipment.selection)
        lines = ["FROM scratch"]
        if len(patterns) > 1:
            lines.append(f"COPY --chown={owner} . /" if owner else "COPY . /")
        if _EMPTY_DIRECTORY in subpaths.values():
            lines.append(f"WORKDIR /{_EMPTY_DIRECTORY}")
        build = _build(name, stack, context, lines, patterns, mounts[0].node.location)
        images |= {path: ShippedImage(build, subpath) for path, subpath in subpaths.items()}
    return images


def _subpath(source: Source, context: Path) -> str:
    if not source.entries:
        return _EMPTY_DIRECTORY
    return "" if source.location == context else source.location.relative_to(context).as_posix()


def _patterns(root: str, selection: Iterable[tuple[str, bool]]) -> list[str]:
    """Return the `.dockerignore` patterns that include `root`, and then apply `selection` below it."""
    prefix = f"/{literal_pattern(root)}" if root else ""
    rest = (f"{'!' * is_included}{prefix}/{literal_pattern(path)}" for path, is_included in selection)
    return [f"!{prefix or '*'}", *rest, *(f"{prefix}/**/{pattern}" for pattern in names.NEVER_SHIPPED)]


def _owner(group: Sequence[Shipment], mounts: Sequence[DeclaredMount]) -> str:
    """Return the owner of shipped files, or "" for root. The node gives a writable mount to the container's user."""
    read_only = {mount.path for mount in mounts if mount.read_only}
    if not any(shipment.has_private_files and shipment.source.path in read_only for shipment in group):
        return ""
    user = mounts[0].container.user
    return user if _NUMERIC_USER.fullmatch(user) else _DEVELOPER


def _build(
    name: str, stack: str, context: Path, lines: Sequence[str], ignored: Sequence[str], at: FilePosition
) -> ImageBuild:
    text = "".join(f"{line}\n" for line in lines)
    return ImageBuild(
        name=name, stack=stack, context=context, dockerfile_text=text, ignored=tuple(ignored), location=at
    )


def file_name_in(volume: DataVolume) -> str:
    """Return the name of a single file in its volume. Deployed data is found by it, so it must never change."""
    return re.sub(r"[^A-Za-z0-9_.-]", "_", names.name_of(volume.path))


def is_seed_image(stack: str, name: str) -> bool:
    """Whether `seed_of` made an image's name, which may have a tag."""
    checksum = name.removesuffix(":latest").rpartition("-")[2]
    return name.startswith(f"{stack}_seed-") and re.fullmatch(r"[0-9a-f]{10}", checksum) is not None


def seed_of(
    stack: str, volume: DataVolume, layout: Layout, sources: Sources, at: FilePosition, *, start_empty: bool
) -> Seed | None:
    """Return the first content of a new volume, or None if it starts empty. Raises InvalidStackFile."""
    source = sources.by_path.get(volume.path)
    if source is None or (source.type is FileType.FILE) != volume.is_file:
        source = Source(path=volume.path, location=sources.directory, type=FileType.MISSING)
    own_volumes = (path for path, location in layout.data.items() if not location.subpath)
    selection = dict.fromkeys(filter(None, (sources.paths.below(path, volume.path) for path in own_volumes)), False)
    entries = [entry for entry in source.entries if _selected(entry.path, selection) is None]
    if start_empty:
        entries = [entry for entry in entries if entry.is_tracked]
    content = [entry for entry in entries if is_content(entry) and (entry.size_bytes or entry.path or entry.unreadable)]
    untracked = [entry for entry in content if not entry.is_tracked]
    remedy = "Run `pyswarm up --empty-data` to start without it; `pyswarm service cp` can copy files later."
    if not untracked:
        remedy = f"If the nodes have it, {override_remedy(volume.path, MountKind.HOST)}."
    _check_sendable(source, content, at, remedy)

    context, lines, patterns = source.location, ["FROM scratch", "COPY . /"], []
    if volume.is_file and not content:
        # Traefik refuses an acme.json that others can read.
        mode = "600" if "acme" in names.name_of(volume.path).lower() else "666"
        context, patterns = sources.directory, ["*"]
        lines[1:] = [f"COPY --chmod={mode} <<EOF /{file_name_in(volume)}", "EOF"]
    elif volume.is_file:
        context, patterns = source.location.parent, ["*", f"!/{literal_pattern(source.location.name)}"]
        lines[1] = f"COPY * /{file_name_in(volume)}"
    elif not content and not any("/" in entry.path for entry in entries):
        return None
    else:
        if len(entries) < len(source.entries) and start_empty:
            patterns = ["*", *(f"!/{literal_pattern(entry.path)}" for entry in entries)]
        # initdb refuses a directory that holds a .gitkeep.
        placeholders = (e.path for e in entries if names.is_placeholder(e.path) and (e.is_tracked or not content))
        special = (entry.path for entry in entries if entry.type is FileType.SPECIAL)
        patterns += (f"/{literal_pattern(path)}" for path in (*selection, *placeholders, *special, ".git"))
    name = image_name(stack, f"seed-{slug(volume.path)}-{short_hash(volume.name)}")
    build = _build(name, stack, context, lines, patterns, at)
    if not untracked:
        return Seed(build, not content)
    file_count, size_bytes = sum(e.file_count for e in untracked), sum(e.size_bytes for e in untracked)
    return Seed(build, False, Upload(display_path(volume.path), volume.name, file_count, size_bytes))
