"""Describe the images that carry a project's files to mounts that need no volume (no I/O).

A container's small sources share one image, so twenty mounted files take one build, and an edit changes only the images
of the containers that mount the file. Containers with the same sources share that image. A large source has its own.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.document import FilePosition, failure
from pyswarm.cli.projects.build_inputs import literal_pattern
from pyswarm.cli.projects.builds import ImageBuild, image_name
from pyswarm.cli.projects.mounts import file_names as names
from pyswarm.cli.projects.mounts.classification import is_needed
from pyswarm.cli.projects.mounts.contents import BYTES_MAX, FILES_MAX, Entry, FileType, Source, Sources, is_content
from pyswarm.cli.projects.mounts.declarations import DeclaredMount
from pyswarm.cli.projects.mounts.layout import Layout, override_remedy
from pyswarm.cli.projects.mounts.model import MountKind
from pyswarm.cli.projects.mounts.paths import display_path
from pyswarm.cli.projects.mounts.volume_names import short_hash, slug
from pyswarm.common.values.units import format_bytes

_BUNDLED_BYTES_MAX = 1024**2
_OMITTED_SHOWN = 3
_EMPTY_DIRECTORY = ".pyswarm-empty"
_DEVELOPER = "1000:1000"
"""The owner of a checkout on most Linux machines, and so the user whom images for development run as."""
_NUMERIC_USER = re.compile(r"[0-9]{1,9}(:[0-9]{1,9})?")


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


def shipment_of(source: Source, layout: Layout, sources: Sources, masked: Iterable[str], at: FilePosition) -> Shipment:
    """`masked` are relative paths that other mounts hide from every container. Raises InvalidStackFile."""
    selection = dict.fromkeys(masked, False)
    for path, decision in layout.decisions.items():
        if not (relative := sources.entry_path(path, source.path)):
            continue
        if decision.kind is not MountKind.FILES:
            selection[relative] = False
            if path in layout.data and layout.data[path].is_file:
                # SQLite would replay the developer's journal into the cluster's database.
                selection |= dict.fromkeys((relative + suffix for suffix in names.SQLITE_SUFFIXES), False)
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
    check_sendable(source, entries, at)
    size_bytes, has_private_files = sum(e.size_bytes for e in entries), any(e.is_private for e in entries)
    return Shipment(
        source,
        tuple(sorted(selection.items())),
        tuple(sorted(omitted)),
        size_bytes,
        has_private_files,
        env_files_in(entries),
    )


def _selected(path: str, selection: Mapping[str, bool]) -> bool | None:
    while path and path not in selection:
        path = path.rpartition("/")[0]
    return selection.get(path)


def check_sendable(source: Source, entries: Sequence[Entry], at: FilePosition, remedy: str = "") -> None:
    """Raises InvalidStackFile."""
    subject = display_path(source.path)
    remedy = remedy or (
        "Mount only what the service needs, or list the rest in .gitignore. If the nodes have it, "
        f"{override_remedy(source.path, MountKind.HOST)}."
    )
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
        build = image_build(name, stack, context, lines, patterns, mounts[0].node.location)
        untracked = (f"{subpaths[s.source.path]}/{e.path}" for s in group for e in s.source.entries if not e.is_tracked)
        build = replace(build, untracked=frozenset(path.strip("/") for path in untracked))
        images |= {path: ShippedImage(build, subpath) for path, subpath in subpaths.items()}
    return images


def describe_ignored(*, env_files: Sequence[str], omitted: Sequence[str]) -> str:
    """Return what the plan adds to a mount's reason about the files that git ignores."""
    text = f"; with {', '.join(env_files)}, which git ignores" * bool(env_files)
    more = len(omitted) - _OMITTED_SHOWN
    return text + f"; without {', '.join(omitted[:_OMITTED_SHOWN])}" * bool(omitted) + f" and {more} more" * (more > 0)


def env_files_in(entries: Iterable[Entry]) -> tuple[str, ...]:
    return tuple(sorted(e.path for e in entries if e.is_ignored and names.name_of(e.path).startswith(".env")))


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


def image_build(
    name: str, stack: str, context: Path, lines: Sequence[str], ignored: Sequence[str], at: FilePosition
) -> ImageBuild:
    text = "".join(f"{line}\n" for line in lines)
    return ImageBuild(
        name=name, stack=stack, context=context, dockerfile_text=text, ignored=tuple(ignored), location=at
    )
