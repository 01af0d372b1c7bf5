"""What the local sources of a project's mounts contain: the snapshot that `sources.py` takes."""

import os
from collections import defaultdict
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from functools import cached_property
from pathlib import Path

from msgspec import Struct

from pyswarm.cli.library.projects.mounts import file_names as names
from pyswarm.cli.library.projects.mounts.paths import ProjectPaths, fold_spelling
from pyswarm.common.specs.storage.folder_manifest import USUAL_UMASK

FILES_MAX = 100_000
BYTES_MAX = 2 * 1024**3
"""The limits for one source that is shipped or uploaded. Reading a directory stops when it exceeds one."""


class FileType(Enum):
    MISSING = auto()
    FILE = auto()
    DIRECTORY = auto()
    LINK = auto()
    """Inside a directory, any symbolic link. A source is one only if the link is broken."""
    SPECIAL = auto()
    """A socket, named pipe or device."""


_DIRECTORY = FileType.DIRECTORY
"""For a loop over all files: looking up an enum's member is slow before Python 3.12."""


class Entry(Struct, frozen=True, kw_only=True, gc=False):
    """Something in a source, at the relative `path`. A source that is a file has one entry, with the path "".

    A directory that holds a database, or that git ignores entirely, is a single entry whose other fields cover all
    its files. Other directories have no entry, unless they are empty. `unreadable` is the first path that cannot be
    read. `is_private` means that only its owner and group may read a file.
    """

    path: str
    type: FileType
    is_tracked: bool = False
    is_ignored: bool = False
    file_count: int = 1
    size_bytes: int = 0
    is_database: bool = False
    is_private: bool = False
    unreadable: str = ""


class Source(Struct, frozen=True, kw_only=True, dict=True):
    """`path` is as `ProjectPaths.normalize` returns it, and `location` is the real path, as the disk spells it.

    `expected_data` are directories that do not exist in it, but that its own `.gitignore` foresees. `digest` covers the
    files that the project's author maintains, and is "" if there are none or no volume needs it. If the source is
    missing, `similar_path` may name a directory that was meant instead. `owner` and `mode` are the source's own.
    `statuses` are the results of `lstat` for what was listed in a directory, by relative path.
    """

    path: str
    location: Path
    type: FileType
    is_ignored: bool = False
    entries: tuple[Entry, ...] = ()
    expected_data: tuple[str, ...] = ()
    digest: str = ""
    similar_path: str = ""
    is_in_repository: bool = False
    owner: tuple[int, int] = (0, 0)
    mode: int = 0
    statuses: Mapping[str, os.stat_result] = {}

    @cached_property
    def content(self) -> Sequence[Entry]:
        """The entries other than empty directories, sockets, `.gitkeep` and the like."""
        return [entry for entry in self.entries if is_content(entry)]

    @cached_property
    def by_directory(self) -> Mapping[str, Sequence[Entry]]:
        """The entries by the path of their directory. The entry of a directory is under its own path."""
        groups = defaultdict(list)
        for entry in self.entries:
            groups[entry.path if entry.type is _DIRECTORY else entry.path.rpartition("/")[0]].append(entry)
        return dict(groups)

    @cached_property
    def is_source_tree(self) -> bool:
        return self.path == "." or any(entry.path in names.MANIFESTS for entry in self.entries)


class Sources(Struct, frozen=True):
    """The sources by path. `directory` is the project's real path, and `author` its owner and group.

    `umask` is the one with which the project was checked out.
    """

    directory: Path
    paths: ProjectPaths
    by_path: Mapping[str, Source]
    author: tuple[int, int] = (0, 0)
    umask: int = USUAL_UMASK

    def entry_path(self, path: str, parent: str) -> str:
        """Like `ProjectPaths.below`, but spelled as among the parent's entries rather than in the Compose file."""
        relative = self.paths.below(path, parent)
        if not relative or path not in self.by_path:
            return relative
        stored = "/".join(self.by_path[path].location.parts[-len(relative.split("/")) :])
        return stored if fold_spelling(stored) == fold_spelling(relative) else relative


def is_content(entry: Entry) -> bool:
    return entry.file_count > 0 and entry.type is not FileType.SPECIAL and not names.is_placeholder(entry.path)
