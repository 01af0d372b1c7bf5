"""Decide whether a local source needs a volume, and which of its files are the author's (no I/O).

Whatever a service may write is a volume, so a wrong guess about a file costs only an upload or a question.
`layout.py` adds overrides, services that must spread, and what is already deployed.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import NamedTuple

from pyswarm.cli.library.projects.mounts import file_names as names
from pyswarm.cli.library.projects.mounts.contents import Entry, FileType, Source, is_content
from pyswarm.cli.library.projects.mounts.declarations import DeclaredMount
from pyswarm.cli.library.projects.mounts.model import MountKind

_STORAGE_DEPTH_MAX = 3


class Decision(NamedTuple):
    kind: MountKind
    reason: str


class Division(NamedTuple):
    """The entries of a folder that has a volume. `sent` are merged at each deploy, `data` can be copied only into a
    new volume, and `omitted` stay behind.
    """

    sent: list[Entry]
    data: list[Entry]
    omitted: list[Entry]

    @property
    def has_files(self) -> bool:
        return any(map(is_content, self.sent))


def classify(source: Source, mounts: Sequence[DeclaredMount]) -> Decision | None:
    """Return None for a file that must exist and does not."""
    is_writable = any(mount.is_writable for mount in mounts)

    is_absent_file = source.type is not FileType.FILE and is_single_file(source, mounts)
    if is_absent_file:
        if is_writable and _is_named_like_state(source, mounts):
            return Decision(MountKind.DATA, "a state file that does not exist yet")
        return None

    if is_writable:
        return Decision(MountKind.DATA, "does not exist" if source.type is FileType.MISSING else "writable")

    # Nothing can be lost here. But a database is not uploaded without asking, and its writer may be added later.
    is_untracked_directory = source.type is not FileType.FILE and not any(entry.is_tracked for entry in source.content)
    if is_untracked_directory:
        if any(entry.is_database and "/" not in entry.path for entry in source.entries):
            return Decision(MountKind.DATA, "holds a database")
        if names.is_named_data(source.path):
            return Decision(MountKind.DATA, "named like data")
    return Decision(MountKind.FILES, "read-only" if source.content else "read-only, and empty")


def is_single_file(source: Source, mounts: Sequence[DeclaredMount]) -> bool:
    """Whether a source is a file, or was meant as one."""
    if source.type is FileType.FILE:
        return True
    if source.entries:
        return False

    has_file_name = names.is_file_name(source.path)
    targets = [mount.target for mount in mounts]
    if source.type is FileType.DIRECTORY:
        # Docker leaves an empty directory for a missing file.
        return has_file_name and all(map(names.is_file_name, targets))
    if any(map(names.is_file_name, targets)):
        return True
    return has_file_name and not any(map(names.suggests_data, targets))


def _is_named_like_state(source: Source, mounts: Sequence[DeclaredMount]) -> bool:
    """Whether a source or one of its targets has the name of a file that a program writes."""
    paths = (source.path, *(mount.target for mount in mounts))
    return any(names.is_state_file(path) or names.extension_of(path) == "log" for path in paths)


def is_data_directory(source: Source, mounts: Sequence[DeclaredMount]) -> bool:
    """Whether what git does not track in a directory is probably a program's."""
    name = names.name_of(source.path)
    if source.type is not FileType.DIRECTORY or source.is_source_tree:
        return False
    if source.is_ignored:
        return name not in names.BUILD_OUTPUTS | names.DEPENDENCY_DIRECTORIES
    return names.is_storage_directory(name) or is_database_directory(source, mounts)


def is_database_directory(source: Source, mounts: Sequence[DeclaredMount]) -> bool:
    has_marker = any(entry.path in names.DATABASE_MARKERS for entry in source.entries)
    return (has_marker and not source.is_source_tree) or any(names.is_database_target(m.target) for m in mounts)


def divide(source: Source, mounts: Sequence[DeclaredMount]) -> Division:
    if source.type is not FileType.FILE:
        return _DirectoryDivider(source, mounts).run()

    (entry,) = source.entries
    is_untracked_state = not entry.is_tracked and _is_named_like_state(source, mounts)
    if entry.is_database or is_untracked_state:
        return Division(sent=[], data=[entry], omitted=[])
    return Division(sent=[entry], data=[], omitted=[])


class _DirectoryDivider:
    """Sorts the entries of one directory into the groups of a `Division`."""

    def __init__(self, source: Source, mounts: Sequence[DeclaredMount]) -> None:
        self._source = source
        self._is_data_directory = is_data_directory(source, mounts)
        self._is_database_directory = is_database_directory(source, mounts)
        self._inner_databases = _directories_with_database_marker(source)
        self._embedded_data = set(embedded_data(source))

        self._sent: list[Entry] = []
        self._data: list[Entry] = []
        self._omitted: list[Entry] = []

    def run(self) -> Division:
        """The first rule that applies to an entry decides: its own kind, whether git tracks it, then where it lies."""
        for entry in self._source.entries:
            parents = _with_parents(entry.path.rpartition("/")[0])
            is_in_database = self._is_database_directory or not self._inner_databases.isdisjoint(parents)
            # initdb refuses a directory that holds a .gitkeep.
            is_in_the_way = is_in_database and names.is_placeholder(entry.path)
            if is_in_the_way or entry.type is FileType.SPECIAL:
                continue

            if entry.is_database or names.is_journal(entry.path):
                group = self._data
            elif entry.is_tracked:
                is_database_content = is_in_database and not names.is_project_file(entry.path)
                group = self._data if is_database_content else self._sent
            elif self._is_data_directory:
                group = self._group_in_data_directory(entry)
            elif is_in_database or entry.path in self._embedded_data or not self._embedded_data.isdisjoint(parents):
                group = self._data
            else:
                group = self._group_among_project_files(entry)
            group.append(entry)
        return Division(self._sent, self._data, self._omitted)

    def _group_in_data_directory(self, entry: Entry) -> list[Entry]:
        """An untracked entry is a program's here, unless it looks like code or settings that the author has added."""
        if self._is_database_directory or self._source.is_ignored or entry.is_ignored:
            return self._data

        is_top_level_settings = "/" not in entry.path and names.is_settings(entry.path)
        return self._sent if is_top_level_settings or names.is_program(entry.path) else self._data

    def _group_among_project_files(self, entry: Entry) -> list[Entry]:
        """An untracked entry is the author's here, unless git ignores it or a program has evidently written it."""
        if entry.is_ignored and not is_needed(entry, self._source):
            return self._omitted
        if entry.unreadable and not names.is_project_file(entry.path):
            return self._data  # a container that ran here under Compose has left it
        if names.is_log_or_account(entry.path) and entry.type is FileType.FILE:
            return self._data
        return self._sent


def _directories_with_database_marker(source: Source) -> set[str]:
    database_files = (entry.path for entry in source.entries if entry.is_database)
    return {path.rpartition("/")[0] for path in database_files if names.name_of(path) in names.DATABASE_MARKERS}


def embedded_data(source: Source) -> list[str]:
    """Return the relative paths of the data in a writable directory of project files: `data` in `.:/app`."""
    if source.type is not FileType.DIRECTORY or source.is_ignored:
        return []

    paths = {*source.expected_data, *_storage_directories(source)}
    paths |= {entry.path for entry in source.entries if entry.is_database and not entry.is_tracked}
    # Only the outermost paths count, since they include the others.
    return [path for path in sorted(paths) if paths.isdisjoint(_with_parents(path)[:-1])]


@lru_cache(maxsize=1024)
def _with_parents(path: str) -> tuple[str, ...]:
    """Return `a`, `a/b` and `a/b/c` for `a/b/c`."""
    return tuple(accumulate(path.split("/"), "{}/{}".format)) if path else ()


def _storage_directories(source: Source) -> Iterator[str]:
    """Yield the directories that are named like storage, and hold nothing that the project's author maintains."""
    candidates = _entries_by_storage_name(source)
    if not candidates:
        return
    has_programs = any(names.is_program(entry.path) for entry in source.entries)

    for directory, entries in candidates.items():
        files = [entry for entry in entries if _may_be_authored(entry)]
        if not files:
            yield directory
            continue

        is_maintained = any(entry.is_tracked or names.is_program(entry.path) for entry in files)
        # Without git, src/data is more likely a part of the program than ./data is.
        is_project_root = source.is_source_tree or not has_programs
        is_at_top = is_project_root and "/" not in directory and directory != "media"
        is_likely_storage = is_at_top or names.name_of(directory) == "uploads"
        if is_likely_storage and not is_maintained:
            yield directory


def _entries_by_storage_name(source: Source) -> dict[str, list[Entry]]:
    """Return all entries below each directory that is named like storage, outside dependencies and build outputs."""
    candidates: dict[str, list[Entry]] = {}
    for parent, entries in source.by_directory.items():
        for directory in _with_parents(parent)[:_STORAGE_DEPTH_MAX]:
            name = names.name_of(directory)
            if name in names.DEPENDENCY_DIRECTORIES or name in names.BUILD_OUTPUTS:
                break
            if names.is_storage_directory(name):
                candidates.setdefault(directory, []).extend(entries)
    return candidates


def _may_be_authored(entry: Entry) -> bool:
    return is_content(entry) and not entry.is_ignored and not names.is_readme(entry.path)


def is_needed(entry: Entry, source: Source) -> bool:
    """Whether something that git ignores is shipped with the directory that contains it."""
    name = names.name_of(entry.path)
    if entry.is_database or name in names.DEPENDENCY_DIRECTORIES or names.extension_of(name) in ("log", "pyc", "pid"):
        return False
    if entry.type is FileType.DIRECTORY:
        return name in names.BUILD_OUTPUTS or not (source.is_source_tree or names.suggests_data(name) or name == "tmp")
    # In a source tree, an ignored key or dump is the developer's own, whereas ignored code holds local settings.
    return not source.is_source_tree or name == ".env" or names.is_program(name) or _is_settings_file(entry.path)


def _is_settings_file(path: str) -> bool:
    return names.is_configuration(path) and any(word in path.lower() for word in ("config", "settings"))
