"""Decide whether a local source needs a volume, and which of its files are the author's (no I/O).

Whatever a service may write is a volume, so a wrong guess about a file costs only an upload or a question.
`layout.py` adds overrides, services that must spread, and what is already deployed.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import NamedTuple

from pyswarm.cli.projects.mounts import file_names as names
from pyswarm.cli.projects.mounts.contents import Entry, FileType, Source, is_content
from pyswarm.cli.projects.mounts.declarations import DeclaredMount
from pyswarm.cli.projects.mounts.model import MountKind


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
    if source.type is not FileType.FILE and is_single_file(source, mounts):
        is_state = any(_is_state(path) for path in (source.path, *(mount.target for mount in mounts)))
        return Decision(MountKind.DATA, "a state file that does not exist yet") if is_writable and is_state else None
    if is_writable:
        return Decision(MountKind.DATA, "does not exist" if source.type is FileType.MISSING else "writable")
    # Nothing can be lost here. But a database is not uploaded without asking, and its writer may be added later.
    if source.type is not FileType.FILE and not any(entry.is_tracked for entry in source.content):
        if any(entry.is_database and "/" not in entry.path for entry in source.entries):
            return Decision(MountKind.DATA, "holds a database")
        if names.is_named_data(source.path):
            return Decision(MountKind.DATA, "named like data")
    return Decision(MountKind.FILES, "read-only" if source.content else "read-only, and empty")


def is_single_file(source: Source, mounts: Sequence[DeclaredMount]) -> bool:
    """Whether a source is a file, or was meant as one. Docker leaves an empty directory for a missing file."""
    if source.type is FileType.FILE or source.entries:
        return source.type is FileType.FILE
    if source.type is FileType.DIRECTORY:
        return names.is_file_name(source.path) and all(names.is_file_name(mount.target) for mount in mounts)
    return any(map(names.is_file_name, [mount.target for mount in mounts] or [source.path])) or (
        names.is_file_name(source.path) and not any(names.suggests_data(mount.target) for mount in mounts)
    )


def _is_state(path: str) -> bool:
    return names.is_state_file(path) or names.extension_of(path) == "log"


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
    division = Division([], [], [])
    if source.type is FileType.FILE:
        (entry,), paths = source.entries, (source.path, *(mount.target for mount in mounts))
        is_data = entry.is_database or (not entry.is_tracked and any(map(_is_state, paths)))
        (division.data if is_data else division.sent).append(entry)
        return division
    is_all_data, is_database = is_data_directory(source, mounts), is_database_directory(source, mounts)
    database_files = (entry.path for entry in source.entries if entry.is_database)
    databases = {path.rpartition("/")[0] for path in database_files if names.name_of(path) in names.DATABASE_MARKERS}
    embedded = set(embedded_data(source))
    for entry in source.entries:
        parents = _with_parents(entry.path.rpartition("/")[0])
        is_in_database = is_database or not databases.isdisjoint(parents)
        if entry.type is FileType.SPECIAL or (is_in_database and names.is_placeholder(entry.path)):
            continue  # initdb refuses a directory that holds a .gitkeep
        if entry.is_database or names.is_journal(entry.path):
            division.data.append(entry)
        elif entry.is_tracked:
            (division.data if is_in_database and not names.is_project_file(entry.path) else division.sent).append(entry)
        elif is_all_data:
            is_code = names.is_program(entry.path) or (names.is_settings(entry.path) and "/" not in entry.path)
            is_own = is_code and not (is_database or source.is_ignored or entry.is_ignored)
            (division.sent if is_own else division.data).append(entry)
        elif is_in_database or entry.path in embedded or not embedded.isdisjoint(parents):
            division.data.append(entry)
        elif entry.is_ignored and not is_needed(entry, source):
            division.omitted.append(entry)
        elif entry.unreadable and not names.is_project_file(entry.path):
            division.data.append(entry)  # a container that ran here under Compose has left it
        elif names.is_log_or_account(entry.path) and entry.type is FileType.FILE:
            division.data.append(entry)
        else:
            division.sent.append(entry)
    return division


def embedded_data(source: Source) -> list[str]:
    """Return the relative paths of the data in a writable directory of project files: `data` in `.:/app`."""
    if source.type is not FileType.DIRECTORY or source.is_ignored:
        return []
    paths = {*source.expected_data, *_storage_directories(source)}
    paths |= {entry.path for entry in source.entries if entry.is_database and not entry.is_tracked}
    return [path for path in sorted(paths) if paths.isdisjoint(_with_parents(path)[:-1])]


@lru_cache(maxsize=1024)
def _with_parents(path: str) -> tuple[str, ...]:
    """Return `a`, `a/b` and `a/b/c` for `a/b/c`."""
    return tuple(accumulate(path.split("/"), "{}/{}".format)) if path else ()


def _storage_directories(source: Source) -> Iterator[str]:
    """Yield the directories that are named like storage, and hold nothing that the project's author maintains."""
    candidates: dict[str, list[Entry]] = {}
    for parent, entries in source.by_directory.items():
        for directory in _with_parents(parent)[:3]:
            name = names.name_of(directory)
            if name in names.DEPENDENCY_DIRECTORIES or name in names.BUILD_OUTPUTS:
                break
            if names.is_storage_directory(name):
                candidates.setdefault(directory, []).extend(entries)
    has_programs = bool(candidates) and any(names.is_program(entry.path) for entry in source.entries)
    for directory, entries in candidates.items():
        files = [e for e in entries if is_content(e) and not e.is_ignored and not names.is_readme(e.path)]
        is_maintained = any(entry.is_tracked or names.is_program(entry.path) for entry in files)
        # Without git, src/data is more likely a part of the program than ./data is.
        is_at_top = "/" not in directory and directory != "media" and (source.is_source_tree or not has_programs)
        if not files or (not is_maintained and (is_at_top or names.name_of(directory) == "uploads")):
            yield directory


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
