"""Describe the images that fill a project's volumes (no I/O).

The author's files in each mounted path have an image that every deploy merges. A path inside another has its own, so
that an edit restarts only the services that mount the file. A volume's local data has a seed, which is copied once.
"""

import re
import stat
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.document import FilePosition
from pyswarm.cli.projects.build_inputs import literal_pattern
from pyswarm.cli.projects.builds import ImageBuild, image_name
from pyswarm.cli.projects.folder_listing import FolderListing
from pyswarm.cli.projects.mounts import file_names as names
from pyswarm.cli.projects.mounts.classification import Division, divide, embedded_data, is_database_directory
from pyswarm.cli.projects.mounts.contents import Entry, FileType, Source, Sources, is_content
from pyswarm.cli.projects.mounts.file_images import check_sendable, image_build
from pyswarm.cli.projects.mounts.layout import DataVolume, Layout, override_remedy
from pyswarm.cli.projects.mounts.model import MountKind, Upload
from pyswarm.cli.projects.mounts.paths import display_path
from pyswarm.cli.projects.mounts.volume_names import short_hash, slug
from pyswarm.common.specs.folder_manifest import Origin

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
        source, sent = self._source(path), self.division(path).sent
        if not sent and not was_merged and not self._has_chosen_access(source):
            return None
        check_sendable(source, sent, at)
        # A program may expect the directories of its data, although their files are not sent.
        unreadable = tuple(f"{entry.path}/" for entry in source.entries if entry.unreadable or entry.is_database)
        directories = [p for p in embedded_data(source) if not f"{p}/".startswith(unreadable)]
        name = image_name(self._stack, f"folder-{slug(path)}-{short_hash(path)}")
        spared = {entry.path for entry in self.division(path).data if entry.is_tracked or was_private}
        unmerged = (other for other, location in self._layout.data.items() if not location.is_merged)
        spared.update(self._sources.entry_path(other, path) for other in unmerged)
        return self._folder_image(name, source, sent, at, directories=directories, spared=spared - {""})

    def seed(self, volume: DataVolume, at: FilePosition, *, start_empty: bool) -> Seed | None:
        """Return the first content of a new volume, or None if it needs none. Raises InvalidStackFile."""
        source, division = self._source(volume.path), self.division(volume.path)
        entries = [entry for entry in division.data if entry.is_tracked or not start_empty]
        content = [e for e in entries if is_content(e) and (e.size_bytes or e.path or e.unreadable)]
        untracked = [entry for entry in content if not entry.is_tracked]
        remedy = "Run `pyswarm up --empty-data` to start without it; `pyswarm service cp` can copy files later."
        if not untracked:
            remedy = f"If the nodes have it, {override_remedy(volume.path, MountKind.HOST)}."
        check_sendable(source, content, at, remedy)
        name = image_name(self._stack, f"seed-{slug(volume.path)}-{short_hash(volume.name)}")
        if volume.is_file and not division.sent:
            build = self._file_seed(name, volume, source, at, is_empty=not content)
        elif content or any("/" in entry.path or entry.type is FileType.DIRECTORY for entry in entries):
            # initdb refuses a directory that holds a .gitkeep.
            copied = [e for e in entries if not names.is_placeholder(e.path) or (content and not e.is_tracked)]
            build = self._folder_image(
                name, source, copied, at, directories=[e.path.rpartition("/")[0] for e in entries]
            )
        elif not volume.is_mergeable and self._has_chosen_access(source):
            build = self._folder_image(name, source, (), at)
        else:
            return None
        if not untracked:
            return Seed(build, not content)
        file_count, size_bytes = sum(e.file_count for e in untracked), sum(e.size_bytes for e in untracked)
        paths = tuple(entry.path for entry in untracked if entry.path)
        return Seed(build, False, Upload(display_path(volume.path), volume.name, file_count, size_bytes, paths))

    def _source(self, path: str) -> Source:
        source = self._sources.by_path.get(path)
        expected = FileType.FILE if self._layout.data[path].is_file else FileType.DIRECTORY
        if source is None or source.type is not expected:
            return Source(path=path, location=self._sources.directory, type=FileType.MISSING)
        return source

    def _divide(self, path: str) -> Division:
        source, location = self._source(path), self._layout.data[path]
        own = Division([], [entry for entry in source.entries if entry.type is not FileType.SPECIAL], [])
        if location.is_merged:
            own = divide(source, self._layout.mounts.get(path, ()))
        inner: dict[str, Division] = {
            mask: Division([], [], []) for mask in self._masks.get(path, ()) if location.is_merged
        }
        for other, decision in self._layout.decisions.items():
            if not (relative := self._sources.entry_path(other, path)):
                continue
            if other in self._layout.data and self._layout.data[other].volume == location.volume:
                inner[relative] = self.division(other)
            elif decision.kind is not MountKind.FILES:
                # SQLite would replay the developer's journal into the cluster's database.
                inner |= {relative + suffix: Division([], [], []) for suffix in ("", *names.SQLITE_SUFFIXES)}
            elif other not in self._layout.mounts:  # an override includes it
                inner[relative] = Division(list(self._sources.by_path[other].entries), [], [])
        if not inner:
            return own
        prefixes = tuple(f"{relative}/" for relative in inner)
        division = Division(*([e for e in entries if not f"{e.path}/".startswith(prefixes)] for entries in own))
        for relative, nested in inner.items():
            if not relative.startswith(prefixes):
                for entries, added in zip(division, nested, strict=True):
                    entries += (replace(entry, path=f"{relative}/{entry.path}".rstrip("/")) for entry in added)
        return division

    def _has_chosen_access(self, source: Source) -> bool:
        """Whether someone has given a directory to another user, or opened it to all. A database sets its own."""
        if source.type is not FileType.DIRECTORY or any(e.unreadable for e in source.entries):
            return False
        if source.entries and is_database_directory(source, ()):
            return False
        return source.owner[0] not in (0, self._sources.author[0]) or bool(source.mode & stat.S_IWOTH)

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
        is_file = source.type is FileType.FILE
        context, top = (source.location.parent, source.location.name) if is_file else (source.location, "")
        paths, trees = dict.fromkeys(filter(None, directories), Origin.UNTRACKED), {}
        for entry in entries:
            paths[top or entry.path] = origin = _origin_of(entry, source)
            if entry.type is FileType.DIRECTORY:
                trees[entry.path] = origin
        for parent in {path.rpartition("/")[0] for path in paths}:
            path = parent
            while path and paths.get(path) is not Origin.TRACKED:
                paths[path] = Origin.TRACKED  # a directory is removed only when it is empty
                path = path.rpartition("/")[0]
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
        is_given = source.owner[0] not in (0, self._sources.author[0])
        copy = "COPY" + f" --chown={source.owner[0]}:{source.owner[1]}" * is_given
        context: Path = self._sources.directory if is_empty else source.location.parent
        if is_empty:
            # Traefik refuses an acme.json that others can read.
            mode = "600" if "acme" in names.name_of(volume.path).lower() else "666"
            lines, patterns = [f"{copy} --chmod={mode} <<EOF /{file_name_in(volume)}", "EOF"], ["*"]
        else:
            lines, patterns = [f"{copy} * /{file_name_in(volume)}"], ["*", f"!/{literal_pattern(source.location.name)}"]
        return image_build(name, self._stack, context, ["FROM scratch", *lines], patterns, at)


def _origin_of(entry: Entry, source: Source) -> Origin:
    if entry.is_tracked:
        return Origin.TRACKED
    is_optional = source.is_in_repository or source.is_ignored or entry.is_ignored
    return Origin.UNTRACKED if is_optional else Origin.UNVERSIONED
