"""Decide from its content, name and use whether a local source is project files or data (pure).

Shipping data would lose writes, and keeping code as data would lose edits. The first is worse, so a writable mount is
data unless something shows that it is code or configuration. `layout.py` adds overrides and what is already deployed.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from pyswarm.cli.projects.mounts import file_names as names
from pyswarm.cli.projects.mounts.contents import Entry, FileType, Source, is_content
from pyswarm.cli.projects.mounts.declarations import DeclaredMount
from pyswarm.cli.projects.mounts.model import MountKind


class Decision(NamedTuple):
    kind: MountKind
    reason: str


def _files(reason: str) -> Decision:
    return Decision(MountKind.FILES, reason)


def _data(reason: str) -> Decision:
    return Decision(MountKind.DATA, reason)


def classify(source: Source, mounts: Sequence[DeclaredMount]) -> Decision | None:
    """Return None for a file that must exist and does not."""
    is_writable = any(mount.is_writable for mount in mounts)
    if source.type is FileType.FILE:
        return _classify_file(source, mounts) if is_writable else _files("read-only")
    if is_single_file(source, mounts):
        is_state = any(_is_state(path) for path in (source.path, *(mount.target for mount in mounts)))
        return _data("a state file that does not exist yet") if is_writable and is_state else None
    return _classify_directory(source, mounts) if is_writable else _classify_read_only(source)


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


def _classify_file(source: Source, mounts: Sequence[DeclaredMount]) -> Decision:
    (entry,) = source.entries
    paths = (source.path, *(mount.target for mount in mounts))
    if _is_zone_file(entry, mounts):
        return _files("tracked by git")
    if entry.is_database or any(map(names.is_state_file, paths)):
        return _data("a state file")
    is_project_file = any(map(names.is_project_file, paths))
    if not entry.size_bytes and (not is_project_file or names.extension_of(source.path) == "json"):
        return _data("an empty, writable file")
    if entry.is_tracked:
        return _files("tracked by git")
    if is_project_file or any(map(names.is_config_target, paths[1:])):
        return _files("code or configuration")
    if names.is_file_name(source.path) and names.extension_of(source.path) not in ("log", "txt", "csv"):
        return _files("a kind of file that programs only read")
    return _data("writable, and not tracked by git")


def _classify_read_only(source: Source) -> Decision:
    """Nothing can be lost here. But a database is not uploaded without asking, and its writer may be added later."""
    if not any(entry.is_tracked for entry in source.content):
        if _holds_database(source, ()):
            return _data("holds a database")
        if names.is_named_data(source.path):
            return _data("named like data")
    return _files("read-only" if source.content else "read-only, and empty")


def _classify_directory(source: Source, mounts: Sequence[DeclaredMount]) -> Decision:
    targets = [mount.target for mount in mounts]
    content = [entry for entry in source.content if not names.is_readme(entry.path)]
    maintained = [entry for entry in content if not entry.is_ignored]
    is_for_config = all(map(names.is_config_target, targets))
    if source.type is FileType.MISSING:
        return _data("does not exist")
    if names.is_named_data(source.path):
        return _data("named like data")
    if not (source.content if is_for_config else content):
        return _data("empty")
    if any(map(names.is_database_target, targets)) and not _is_mostly(maintained, names.is_configuration):
        return _data("a database's directory")
    is_program = source.has_manifest or _is_mostly(maintained, names.is_program)
    if not is_program and any(map(names.is_named_data, targets)):
        return _data("its target is named like data")
    is_program = is_program or source.path == "."
    if _holds_database(source, mounts) and not is_program:
        return _data("holds a database")
    if source.is_ignored or (content and not maintained):
        is_built = names.name_of(source.path) in names.BUILD_OUTPUTS | names.DEPENDENCY_DIRECTORIES
        return _files("build output") if is_built else _data("ignored by git")
    if is_program:
        return _files("source code")
    is_configuration = _is_mostly(maintained, lambda path: _is_code_or_settings(path, is_for_config))
    if _is_handed_over(mounts, is_configuration=is_configuration):
        return _data("written by one service and read by another")
    if is_configuration:
        return _files("configuration")
    if not is_for_config and (names.suggests_data(source.path) or any(map(names.is_data_target, targets))):
        return _data("its name or target suggests data")
    if any(entry.is_tracked for entry in source.content):
        return _files("tracked by git")
    if is_for_config or _is_mostly(maintained, names.is_project_file):
        return _files("code or configuration")
    return _data("writable, and not tracked by git")


def _is_code_or_settings(path: str, is_for_config: bool) -> bool:
    """JSON, XML and SQL are also formats for data, so they count only where configuration is expected."""
    is_ambiguous = names.extension_of(path) in ("json", "xml", "sql") and not is_for_config
    return names.is_program(path) or (names.is_configuration(path) and not is_ambiguous)


def _is_handed_over(mounts: Sequence[DeclaredMount], *, is_configuration: bool) -> bool:
    """Whether services exchange files here. Two that both omit `ro` on configuration just read it."""
    writers = {mount.container.path for mount in mounts if mount.is_writable}
    readers = {mount.container.path for mount in mounts} - writers
    is_for_config = any(names.is_config_target(mount.target) for mount in mounts)
    return bool(readers) or (len(writers) > 1 and not is_configuration and not is_for_config)


def _holds_database(source: Source, mounts: Sequence[DeclaredMount]) -> bool:
    return any(e.is_database and "/" not in e.path and not _is_zone_file(e, mounts) for e in source.entries)


def _is_zone_file(entry: Entry, mounts: Sequence[DeclaredMount]) -> bool:
    """Whether an entry is a name server's configuration, which is often named like a database: example.com.db."""
    servers = ("/etc/bind", "/etc/coredns", "/etc/nsd", "/etc/knot", "/zones")
    return entry.is_tracked and any(mount.target.startswith(servers) for mount in mounts)


def _is_mostly(entries: Sequence[Entry], matches: Callable[[str], bool]) -> bool:
    """Whether a third of the files match. Pictures and fonts accompany code as well as data, and do not count."""
    paths = [entry.path for entry in entries if not names.is_asset(entry.path)]
    return bool(paths) and 3 * sum(map(matches, paths)) >= len(paths)


def embedded_data(source: Source) -> list[str]:
    """Return the relative paths of the data in a writable directory of project files: `data` in `.:/app`."""
    if source.type is not FileType.DIRECTORY or source.is_ignored:
        return []
    paths = {*source.expected_data, *_storage_directories(source)}
    paths |= {entry.path for entry in source.entries if entry.is_database and not entry.is_tracked}
    return [path for path in sorted(paths) if not any(path.startswith(f"{other}/") for other in paths)]


def _storage_directories(source: Source) -> Iterator[str]:
    """Yield the directories that are named like storage, and hold nothing that the project's author maintains."""
    by_directory: dict[str, list[Entry]] = {}
    for entry in source.entries:
        parts = entry.path.split("/")[: None if entry.type is FileType.DIRECTORY else -1]
        for depth, name in enumerate(parts[:3], start=1):
            if name in names.DEPENDENCY_DIRECTORIES or name in names.BUILD_OUTPUTS:
                break
            if names.is_storage_directory(name):
                by_directory.setdefault("/".join(parts[:depth]), []).append(entry)
    has_programs = any(names.is_program(entry.path) for entry in source.entries)
    for directory, entries in by_directory.items():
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
