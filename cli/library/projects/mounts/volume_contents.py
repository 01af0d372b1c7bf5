"""Describe the images that fill a project's volumes (no I/O).

The author's files in each mounted path have an image that every deploy merges. A path inside another has its own, so
that an edit restarts only the services that mount the file. A volume's local data has a seed, which is copied once.
"""

import re
import stat
from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.document import FilePosition
from pyswarm.cli.library.projects.building.build_inputs import literal_pattern
from pyswarm.cli.library.projects.building.builds import ImageBuild, image_name
from pyswarm.cli.library.projects.building.folder_listing import FolderListing
from pyswarm.cli.library.projects.mounts import file_names as names
from pyswarm.cli.library.projects.mounts.classification import Division, divide, embedded_data, is_database_directory
from pyswarm.cli.library.projects.mounts.contents import Entry, FileType, Source, Sources, is_content
from pyswarm.cli.library.projects.mounts.file_images import check_sendable, image_build
from pyswarm.cli.library.projects.mounts.layout import DataVolume, Layout, override_remedy
from pyswarm.cli.library.projects.mounts.model import MountKind, Upload
from pyswarm.cli.library.projects.mounts.paths import display_path
from pyswarm.cli.library.projects.volume_names import short_hash, slug
from pyswarm.common.specs.storage.folder_manifest import Origin

_COPY_ALL = ("FROM scratch", "COPY . /")


class Seed(Struct, frozen=True):
    """An empty seed provides only directories, or an empty file."""

    build: ImageBuild
    is_empty: bool
    upload: Upload | None = None


def file_name_in(volume: DataVolume) -> str:
    """Return the name of a single file in its volume. Deployed data is found by it, so it must never change."""
    return re.sub(r"[^A-Za-z0-9_.-]", "_", names.name_of(volume.path))


def is_seed_image(stack: str, name: str) -> bool:
    """Whether an image's name, which may have a tag, is that of a seed."""
    checksum = name.removesuffix(":latest").rpartition("-")[2]
    return name.startswith(f"{stack}_seed-") and re.fullmatch(r"[0-9a-f]{10}", checksum) is not None


class VolumeContents:
    """`masks` are, for each mounted path, the relative paths that other mounts hide from every container."""

    def __init__(self, stack: str, layout: Layout, sources: Sources, masks: Mapping[str, Collection[str]]) -> None:
        self._stack = stack
        self._layout = layout
        self._sources = sources
        self._masks = masks
        self._divisions: dict[str, Division] = {}

    def division(self, path: str) -> Division:
        """Divide the files of a path in a volume. A path inside it that is mounted too is divided by itself."""
        if path not in self._divisions:
            self._divisions[path] = self._divide(path)
        return self._divisions[path]

    def merge_image(self, path: str, at: FilePosition, *, was_merged: bool, was_private: bool) -> ImageBuild | None:
        """Return None if there is nothing to merge, and no earlier file to delete. Raises InvalidStackFile.

        `was_private` means that the last merge was of a private copy, which may have had untracked data too.
        """
        source = self._source(path)
        division = self.division(path)
        if not division.sent and not was_merged and not self._has_chosen_access(source):
            return None
        check_sendable(source, division.sent, at)

        # A program may expect the directories of its data, although their files are not sent.
        excluded = tuple(f"{entry.path}/" for entry in source.entries if entry.unreadable or entry.is_database)
        directories = [relative for relative in embedded_data(source) if not f"{relative}/".startswith(excluded)]

        # An earlier merge may have brought what is now data. This one must not delete it.
        spared = {entry.path for entry in division.data if entry.is_tracked or was_private}
        unmerged_paths = (other for other in self._layout.inner_data(path) if not self._layout.data[other].is_merged)
        spared.update(self._sources.entry_path(other, path) for other in unmerged_paths)
        spared.discard("")

        name = image_name(self._stack, f"folder-{slug(path)}-{short_hash(path)}")
        return self._folder_image(name, source, division.sent, at, directories=directories, spared=spared)

    def seed(self, volume: DataVolume, at: FilePosition, *, start_empty: bool) -> Seed | None:
        """Return the first content of a new volume, or None if it needs none. Raises InvalidStackFile."""
        entries = [entry for entry in self.division(volume.path).data if entry.is_tracked or not start_empty]
        content = [entry for entry in entries if is_content(entry) and not _is_empty_single_file(entry)]
        untracked = [entry for entry in content if not entry.is_tracked]

        if untracked:
            remedy = "Run `pyswarm up --empty-data` to start without it; `pyswarm service cp` can copy files later."
        else:
            remedy = f"If the nodes have it, {override_remedy(volume.path, MountKind.HOST)}."
        check_sendable(self._source(volume.path), content, at, remedy)

        build = self._seed_image(volume, entries, at, is_empty=not content)
        if build is None:
            return None
        return Seed(build, is_empty=not content, upload=_upload_of(volume, untracked))

    def _seed_image(
        self, volume: DataVolume, entries: Sequence[Entry], at: FilePosition, *, is_empty: bool
    ) -> ImageBuild | None:
        """`is_empty` means that `entries` are only empty directories, placeholders, or an empty single file."""
        source = self._source(volume.path)
        name = image_name(self._stack, f"seed-{slug(volume.path)}-{short_hash(volume.name)}")

        # A single file must exist before it can be mounted. If it is the author's, the merge brings it.
        if volume.is_file and not self.division(volume.path).sent:
            return self._file_seed(name, volume, source, at, is_empty=is_empty)

        has_directories = any("/" in entry.path or entry.type is FileType.DIRECTORY for entry in entries)
        if has_directories or not is_empty:
            copied = [entry for entry in entries if _belongs_in_seed(entry, is_seed_empty=is_empty)]
            directories = [entry.path.rpartition("/")[0] for entry in entries]
            return self._folder_image(name, source, copied, at, directories=directories)

        # Without a merge, only a seed can give the volume the local directory's owner and mode.
        if not volume.is_mergeable and self._has_chosen_access(source):
            return self._folder_image(name, source, (), at)
        return None

    def _source(self, path: str) -> Source:
        source = self._sources.by_path.get(path)
        expected = FileType.FILE if self._layout.data[path].is_file else FileType.DIRECTORY
        if source is None or source.type is not expected:
            return Source(path=path, location=self._sources.directory, type=FileType.MISSING)
        return source

    def _divide(self, path: str) -> Division:
        source = self._source(path)
        if self._layout.data[path].is_merged:
            own = divide(source, self._layout.mounts.get(path, ()))
        else:
            data = [entry for entry in source.entries if entry.type is not FileType.SPECIAL]
            own = Division(sent=[], data=data, omitted=[])

        inner = self._inner_divisions(path)
        return _with_inner_divisions(own, inner) if inner else own

    def _inner_divisions(self, path: str) -> dict[str, Division]:
        """Return, by relative path, what is divided by itself inside `path`. An empty division leaves a path out."""
        location = self._layout.data[path]
        left_out = Division(sent=[], data=[], omitted=[])
        masks = self._masks.get(path, ()) if location.is_merged else ()
        inner = dict.fromkeys(masks, left_out)

        for other in self._layout.inner[path]:
            relative = self._sources.entry_path(other, path)
            is_in_same_volume = other in self._layout.data and self._layout.data[other].volume == location.volume
            if is_in_same_volume:
                inner[relative] = self.division(other)
            elif self._layout.decisions[other].kind is not MountKind.FILES:
                inner[relative] = left_out
                # SQLite would replay the developer's journal into the cluster's database.
                for suffix in names.SQLITE_SUFFIXES:
                    inner[relative + suffix] = left_out
            elif other not in self._layout.mounts:  # an override includes it
                inner[relative] = Division(sent=list(self._sources.by_path[other].entries), data=[], omitted=[])
        return inner

    def _has_chosen_access(self, source: Source) -> bool:
        """Whether someone has given a directory to another user, or opened it to all. A database sets its own."""
        if source.type is not FileType.DIRECTORY or any(e.unreadable for e in source.entries):
            return False
        if source.entries and is_database_directory(source, ()):
            return False
        return self._belongs_to_another_user(source) or bool(source.mode & stat.S_IWOTH)

    def _belongs_to_another_user(self, source: Source) -> bool:
        """Whether the owner is neither root nor the project's author."""
        owner_uid, _ = source.owner
        author_uid, _ = self._sources.author
        return owner_uid not in (0, author_uid)

    def _folder_image(
        self,
        name: str,
        source: Source,
        entries: Iterable[Entry],
        at: FilePosition,
        *,
        directories: Iterable[str] = (),
        spared: Iterable[str] = (),
    ) -> ImageBuild:
        if source.type is FileType.FILE:
            context = source.location.parent
            top = source.location.name
        else:
            context = source.location
            top = ""

        paths = dict.fromkeys(filter(None, directories), Origin.UNTRACKED)
        trees: dict[str, Origin] = {}
        for entry in entries:
            origin = _origin_of(entry, source)
            paths[top or entry.path] = origin
            if entry.type is FileType.DIRECTORY:
                trees[entry.path] = origin
        _add_parents(paths)

        folder = FolderListing(
            top=None if source.type is FileType.MISSING else top,
            paths=paths,
            trees=trees,
            skipped=names.NEVER_SHIPPED,
            author=self._sources.author,
            spared=tuple(sorted(spared)),
            statuses=source.statuses,
            umask=self._sources.umask,
        )
        return replace(image_build(name, self._stack, context, _COPY_ALL, (), at), folder=folder)

    def _file_seed(
        self, name: str, volume: DataVolume, source: Source, at: FilePosition, *, is_empty: bool
    ) -> ImageBuild:
        copy = "COPY"
        if self._belongs_to_another_user(source):
            uid, gid = source.owner
            copy += f" --chown={uid}:{gid}"

        if is_empty:
            # Traefik refuses an acme.json that others can read.
            mode = "600" if "acme" in names.name_of(volume.path).lower() else "666"
            context = self._sources.directory
            lines = [f"{copy} --chmod={mode} <<EOF /{file_name_in(volume)}", "EOF"]
            patterns = ["*"]
        else:
            context = source.location.parent
            lines = [f"{copy} * /{file_name_in(volume)}"]
            patterns = ["*", f"!/{literal_pattern(source.location.name)}"]
        return image_build(name, self._stack, context, ["FROM scratch", *lines], patterns, at)


def _is_empty_single_file(entry: Entry) -> bool:
    return not entry.path and not entry.size_bytes and not entry.unreadable


def _belongs_in_seed(entry: Entry, *, is_seed_empty: bool) -> bool:
    """initdb refuses a directory that holds a .gitkeep. So a placeholder is copied only as a part of untracked data."""
    if not names.is_placeholder(entry.path):
        return True
    return not is_seed_empty and not entry.is_tracked


def _upload_of(volume: DataVolume, untracked: Sequence[Entry]) -> Upload | None:
    if not untracked:
        return None
    return Upload(
        source=display_path(volume.path),
        volume=volume.name,
        file_count=sum(entry.file_count for entry in untracked),
        size_bytes=sum(entry.size_bytes for entry in untracked),
        paths=tuple(entry.path for entry in untracked if entry.path),
    )


def _with_inner_divisions(own: Division, inner: Mapping[str, Division]) -> Division:
    """Replace what `own` has at and below each relative path with that path's division."""
    prefixes = tuple(f"{relative}/" for relative in inner)

    def outside_inner_paths(entries: Iterable[Entry]) -> list[Entry]:
        return [entry for entry in entries if not f"{entry.path}/".startswith(prefixes)]

    sent = outside_inner_paths(own.sent)
    data = outside_inner_paths(own.data)
    omitted = outside_inner_paths(own.omitted)

    for relative, division in inner.items():
        if relative.startswith(prefixes):
            continue  # the inner path that contains it decides
        sent += _moved_below(relative, division.sent)
        data += _moved_below(relative, division.data)
        omitted += _moved_below(relative, division.omitted)
    return Division(sent, data, omitted)


def _moved_below(parent: str, entries: Iterable[Entry]) -> list[Entry]:
    return [replace(entry, path=f"{parent}/{entry.path}".rstrip("/")) for entry in entries]


def _add_parents(paths: dict[str, Origin]) -> None:
    """Add the directories above the paths. They can count as tracked, since a merge removes only empty ones."""
    for parent in {path.rpartition("/")[0] for path in paths}:
        directory = parent
        while directory and paths.get(directory) is not Origin.TRACKED:
            paths[directory] = Origin.TRACKED
            directory = directory.rpartition("/")[0]


def _origin_of(entry: Entry, source: Source) -> Origin:
    if entry.is_tracked:
        return Origin.TRACKED
    is_optional = source.is_in_repository or source.is_ignored or entry.is_ignored
    return Origin.UNTRACKED if is_optional else Origin.UNVERSIONED
