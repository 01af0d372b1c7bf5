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
from pyswarm.cli.library.projects.building.build_inputs import literal_pattern
from pyswarm.cli.library.projects.building.builds import ImageBuild, image_name
from pyswarm.cli.library.projects.mounts import file_names as names
from pyswarm.cli.library.projects.mounts.classification import is_needed
from pyswarm.cli.library.projects.mounts.contents import (
    BYTES_MAX,
    FILES_MAX,
    Entry,
    FileType,
    Source,
    Sources,
    is_content,
)
from pyswarm.cli.library.projects.mounts.declarations import DeclaredMount
from pyswarm.cli.library.projects.mounts.layout import Layout, override_remedy
from pyswarm.cli.library.projects.mounts.model import MountKind
from pyswarm.cli.library.projects.mounts.paths import display_path
from pyswarm.cli.library.projects.volume_names import short_hash, slug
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


class _Bundle(Struct, frozen=True):
    """The sources that share an image, and its build context."""

    context: Path
    shipments: list[Shipment]


def shipment_of(source: Source, layout: Layout, sources: Sources, masked: Iterable[str], at: FilePosition) -> Shipment:
    """`masked` are relative paths that other mounts hide from every container. Raises InvalidStackFile."""
    selection = dict.fromkeys(masked, False) | _selection_of_inner_paths(source, layout, sources)

    sent: list[Entry] = []
    omitted: list[str] = []
    for entry in source.entries:
        is_selected = _selected(entry.path, selection)
        if is_selected is None and entry.is_ignored and not is_needed(entry, source):
            selection[entry.path] = False
            if is_content(entry):
                omitted.append(entry.path)
        elif entry.type is FileType.SPECIAL:
            selection[entry.path] = False
        elif is_selected is not False:
            sent.append(entry)
    check_sendable(source, sent, at)

    return Shipment(
        source=source,
        selection=tuple(sorted(selection.items())),
        omitted=tuple(sorted(omitted)),
        size_bytes=sum(entry.size_bytes for entry in sent),
        has_private_files=any(entry.is_private for entry in sent),
        env_files=env_files_in(sent),
    )


def _selection_of_inner_paths(source: Source, layout: Layout, sources: Sources) -> dict[str, bool]:
    """Exclude the paths in a source that are data or the node's, and include those that an override makes files."""
    selection: dict[str, bool] = {}
    for path in layout.inner[source.path]:
        relative = sources.entry_path(path, source.path)
        if layout.decisions[path].kind is not MountKind.FILES:
            selection[relative] = False
            if path in layout.data and layout.data[path].is_file:
                # SQLite would replay the developer's journal into the cluster's database.
                for suffix in names.SQLITE_SUFFIXES:
                    selection[relative + suffix] = False
        elif path not in layout.mounts:  # an override includes it
            selection[relative] = True
    return selection


def _selected(path: str, selection: Mapping[str, bool]) -> bool | None:
    """Return what `selection` says of a path or of its nearest parent, or None if it says nothing."""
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
    mounted = [shipments[path] for path in sorted({mount.path for mount in mounts})]

    images: dict[str, ShippedImage] = {}
    for bundle in _bundles(mounted, directory):
        build = _bundle_image(stack, bundle, mounts)
        for shipment in bundle.shipments:
            images[shipment.source.path] = ShippedImage(build, _subpath(shipment.source, bundle.context))
    return images


def _bundles(shipments: Iterable[Shipment], directory: Path) -> list[_Bundle]:
    """Put the small sources inside the project into one bundle, and each other source into its own."""
    shared = _Bundle(directory, [])
    bundles: list[_Bundle] = []
    for shipment in shipments:
        source = shipment.source
        # An empty source needs no files, so any context will do.
        is_inside = source.location.is_relative_to(directory) or not source.entries
        if not is_inside:
            context = source.location.parent if source.type is FileType.FILE else source.location
            bundles.append(_Bundle(context, [shipment]))
        elif shipment.size_bytes > _BUNDLED_BYTES_MAX:
            bundles.append(_Bundle(directory, [shipment]))
        else:
            if not shared.shipments:
                bundles.append(shared)
            shared.shipments.append(shipment)
    return bundles


def _bundle_image(stack: str, bundle: _Bundle, mounts: Sequence[DeclaredMount]) -> ImageBuild:
    paths = [shipment.source.path for shipment in bundle.shipments]
    owner = _owner(bundle.shipments, [mount for mount in mounts if mount.path in paths])
    name = image_name(stack, f"files-{slug(paths[0])}-{short_hash(repr((paths, owner)))}")

    with_files = [shipment for shipment in bundle.shipments if shipment.source.entries]
    # An inner source comes later, because it may need what the outer one leaves out.
    with_files.sort(key=lambda shipment: shipment.source.location)
    patterns = ["*"]
    untracked: set[str] = set()
    for shipment in with_files:
        subpath = _subpath(shipment.source, bundle.context)
        patterns += _patterns(subpath, shipment.selection)
        untracked.update(
            f"{subpath}/{entry.path}".strip("/") for entry in shipment.source.entries if not entry.is_tracked
        )

    lines = ["FROM scratch"]
    if with_files:
        lines.append(f"COPY --chown={owner} . /" if owner else "COPY . /")
    if any(_subpath(shipment.source, bundle.context) == _EMPTY_DIRECTORY for shipment in bundle.shipments):
        lines.append(f"WORKDIR /{_EMPTY_DIRECTORY}")

    build = image_build(name, stack, bundle.context, lines, patterns, mounts[0].node.location)
    return replace(build, untracked=frozenset(untracked))


def describe_ignored(*, env_files: Sequence[str], omitted: Sequence[str]) -> str:
    """Return what the plan adds to a mount's reason about the files that git ignores."""
    text = ""
    if env_files:
        text += f"; with {', '.join(env_files)}, which git ignores"
    if omitted:
        text += f"; without {', '.join(omitted[:_OMITTED_SHOWN])}"
    if len(omitted) > _OMITTED_SHOWN:
        text += f" and {len(omitted) - _OMITTED_SHOWN} more"
    return text


def env_files_in(entries: Iterable[Entry]) -> tuple[str, ...]:
    return tuple(sorted(e.path for e in entries if e.is_ignored and names.name_of(e.path).startswith(".env")))


def _subpath(source: Source, context: Path) -> str:
    if not source.entries:
        return _EMPTY_DIRECTORY
    return "" if source.location == context else source.location.relative_to(context).as_posix()


def _patterns(root: str, selection: Iterable[tuple[str, bool]]) -> list[str]:
    """Return the `.dockerignore` patterns that include `root`, and then apply `selection` below it."""
    prefix = f"/{literal_pattern(root)}" if root else ""
    patterns = [f"!{prefix or '*'}"]
    for path, is_included in selection:
        pattern = f"{prefix}/{literal_pattern(path)}"
        patterns.append(f"!{pattern}" if is_included else pattern)
    patterns += (f"{prefix}/**/{name}" for name in names.NEVER_SHIPPED)
    return patterns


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
