"""Read what the local sources of a project's mounts contain. `classification.py` decides what that means."""

import hashlib
import os
import stat
import sys
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from fnmatch import fnmatchcase
from pathlib import Path

from msgspec.structs import replace

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.library.projects.deployed_mounts import DeployedMounts
from pyswarm.cli.library.projects.mounts import file_names as names
from pyswarm.cli.library.projects.mounts.classification import embedded_data
from pyswarm.cli.library.projects.mounts.contents import (
    BYTES_MAX,
    FILES_MAX,
    Entry,
    FileType,
    Source,
    Sources,
    is_content,
)
from pyswarm.cli.library.projects.mounts.declarations import Declarations, read_declarations
from pyswarm.cli.library.projects.mounts.git_status import GitStatus, IgnoreState, TrackedPaths
from pyswarm.cli.library.projects.mounts.model import MountKind
from pyswarm.cli.library.projects.mounts.paths import PathIndex, ProjectPaths, fold_spelling
from pyswarm.cli.library.projects.volume_names import is_data_volume_name, path_of_volume
from pyswarm.common.specs.storage.database_files import is_database_file
from pyswarm.common.specs.storage.folder_manifest import USUAL_UMASK, checkout_umask

_EXPECTED_DATA = ("data", "uploads")
_FILE_TYPES = {stat.S_IFREG: FileType.FILE, stat.S_IFDIR: FileType.DIRECTORY, stat.S_IFLNK: FileType.LINK}
_SQLITE_MAGIC = b"SQLite format 3\0"
_SAMPLE_BYTES = 512
_HASHED_BYTES_MAX = 4 * 1024**2
"""Beyond this, a source's digest covers only names and sizes. It serves for a warning, and every `up` computes it."""
_FILE_OVERHEAD_BYTES = 4096
"""What opening a file counts towards that limit."""


def inspect_sources(project: Project, deployed: DeployedMounts) -> Sources:
    """Take a snapshot of the local paths that the project mounts. Raises InvalidStackFile.

    The paths of merged volumes are included, if they lie inside a mounted one.
    """
    directory = _real_path(project.directory)
    paths = _project_paths(project, directory)
    declarations = read_declarations(project, paths)
    git = GitStatus(directory)

    writable_paths = {mount.path for mount in declarations.mounts if mount.is_writable}
    needs_digests = _has_unmerged_data(project.name, declarations, deployed)
    declared_paths = [*(mount.path for mount in declarations.mounts if mount.path), *declarations.overrides]
    pending = [*declared_paths, *_merged_paths_inside(declared_paths, project.name, paths, deployed)]

    sources: dict[str, Source] = {}
    while pending:
        path = pending.pop()
        if path in sources or declarations.overrides.get(path) is MountKind.HOST:
            continue

        source = _inspect(path, Path(paths.absolute(path)), git)
        if needs_digests or source.type is FileType.FILE:
            source = replace(source, digest=_digest(source))
        sources[path] = source

        # The data inside a writable directory may get a volume of its own.
        if path in writable_paths:
            pending += (paths.join(path, relative) for relative in embedded_data(source))

    status = directory.stat()
    return Sources(directory, paths, sources, author=(status.st_uid, status.st_gid), umask=_umask_of(project))


def _project_paths(project: Project, real_directory: Path) -> ProjectPaths:
    """Raises InvalidStackFile."""
    candidates = (project.directory, str(real_directory), project.environment.get("PWD", ""))
    aliases = tuple(Path(path).as_posix() for path in candidates if path and _real_path(path) == real_directory)
    home = Path(project.environment.get("HOME") or os.path.expanduser("~")).as_posix()
    paths = ProjectPaths(aliases, home, ignores_case=_ignores_case(real_directory))
    if not paths.ignores_case:
        return paths

    # ./Data and ./data are one source here, so a first reading collects the spellings to choose from.
    declarations = read_declarations(project, paths)
    return paths.with_spellings([*(mount.path for mount in declarations.mounts), *declarations.overrides])


def _has_unmerged_data(stack: str, declarations: Declarations, deployed: DeployedMounts) -> bool:
    """Whether some volume is never merged into. A source's digest then reveals edits that are not deployed."""
    volumes = deployed.volumes | {mount.source for mount in deployed.mounts}
    has_unmerged_volume = any(is_data_volume_name(stack, name) for name in volumes - deployed.mergeable)
    return has_unmerged_volume or MountKind.DATA in declarations.overrides.values()


def _merged_paths_inside(
    parents: Sequence[str], stack: str, paths: ProjectPaths, deployed: DeployedMounts
) -> list[str]:
    """Return the local paths of the stack's mergeable volumes that lie inside one of `parents`."""
    index = PathIndex(paths, parents)
    merged_paths = []
    for name in deployed.mergeable:
        path_and_type = path_of_volume(stack, name)
        if path_and_type is None:
            continue
        path, _ = path_and_type
        if index.enclosing(path):
            merged_paths.append(path)
    return merged_paths


def _umask_of(project: Project) -> int:
    file = next(filter(os.path.isfile, project.files), None)
    return USUAL_UMASK if file is None or sys.platform == "win32" else checkout_umask(os.stat(file).st_mode)


def _real_path(path: Path | str) -> Path:
    """Resolve links, and spell each name as its directory lists it. Only on Windows does `realpath` do both."""
    root, *parts = Path(os.path.realpath(path)).parts
    real = Path(root)
    for name in parts:
        real /= _stored_name(real, name)
    return real


def _stored_name(directory: Path, name: str) -> str:
    # The probe saves listing every parent directory where case matters.
    if not os.path.lexists(directory / name) or (name.isascii() and not os.path.lexists(directory / name.swapcase())):
        return name
    try:
        listed = os.listdir(directory)
    except OSError:  # a parent of the project need not be readable
        return name
    return name if name in listed else next((n for n in listed if fold_spelling(n) == fold_spelling(name)), name)


def _ignores_case(directory: Path) -> bool:
    other = str(directory).swapcase()
    return other != str(directory) and os.path.exists(other) and directory.samefile(other)


def _inspect(path: str, location: Path, git: GitStatus) -> Source:
    real = _real_path(location)
    try:
        status = real.stat()
    except PermissionError:
        entry = Entry(path="", type=FileType.DIRECTORY, unreadable=str(real))
        return Source(path=path, location=real, type=FileType.DIRECTORY, entries=(entry,))
    except OSError:
        if os.path.islink(location):
            return Source(path=path, location=real, type=FileType.LINK)
        return Source(path=path, location=real, type=FileType.MISSING, similar_path=_similar_path(path, location))

    file_type = _type_of(status)
    tracked = git.tracked_paths(real)
    ignore = git.ignore_state(real, is_directory=file_type is FileType.DIRECTORY)
    is_ignored = ignore.is_ignored and real.as_posix() not in tracked
    source = Source(
        path=path,
        location=real,
        type=file_type,
        is_ignored=is_ignored,
        is_in_repository=git.is_versioned(real, tracked),
        owner=(status.st_uid, status.st_gid),
        mode=0 if sys.platform == "win32" else status.st_mode,
    )

    if file_type is FileType.DIRECTORY:
        scanner = _Scanner(real, tracked)
        entries = tuple(scanner.scan(ignore._replace(is_ignored=False) if is_ignored else ignore))
        source = replace(source, entries=entries, statuses=scanner.statuses)
        source = replace(source, expected_data=_expected_data(real) if source.is_source_tree else ())
    elif file_type is FileType.FILE:
        entry = _file_entry("", real.as_posix(), status, is_tracked=real.as_posix() in tracked, is_ignored=is_ignored)
        is_database = entry.is_database or _read(real, len(_SQLITE_MAGIC)) == _SQLITE_MAGIC
        source = replace(source, entries=(replace(entry, is_database=is_database),))
    return source


def _similar_path(path: str, location: Path) -> str:
    """Return a missing path with its first missing name replaced by the closest existing one, or ""."""
    parts = path.split("/")
    for index, parent in zip(reversed(range(len(parts))), location.parents, strict=False):
        if (children := _list_directory(str(parent))) is not None:
            directories = {name.lower(): name for name in children if os.path.isdir(parent / name)}
            for match in get_close_matches(parts[index].lower(), directories):
                if os.path.isdir(parent.joinpath(directories[match], *parts[index + 1 :])):
                    return "/".join((*parts[:index], directories[match], *parts[index + 1 :]))
            break
    return ""


def _expected_data(directory: Path) -> tuple[str, ...]:
    state = IgnoreState().entering(directory)

    def is_ignored(name: str) -> bool:
        return state.of_entry((directory / name).as_posix(), is_directory=True).is_ignored

    if is_ignored("any-other-name"):
        return ()
    return tuple(name for name in _EXPECTED_DATA if is_ignored(name) and not os.path.lexists(directory / name))


class _Scanner:
    """Lists one directory, until it exceeds a limit. Summarized directories each have limits of their own."""

    def __init__(self, top: Path, tracked: TrackedPaths) -> None:
        self._top = top.as_posix().rstrip("/")
        self._tracked = tracked
        self.statuses: dict[str, os.stat_result] = {}

    def scan(self, ignore: IgnoreState) -> Iterator[Entry]:
        pending = [("", ignore)]
        file_count = 0
        while pending and file_count <= FILES_MAX:
            directory, state = pending.pop()
            location = f"{self._top}/{directory}".removesuffix("/") or "/"
            children = _list_directory(location)
            if children is None:
                yield Entry(path=directory, type=FileType.DIRECTORY, is_ignored=state.is_ignored, unreadable=location)
                continue

            # A subdirectory is a single entry if it is empty, or if all its files are treated alike.
            is_database = not names.DATABASE_MARKERS.isdisjoint(children)
            is_uniform = location not in self._tracked and (is_database or state.is_ignored)
            if directory and (not children or is_uniform):
                yield replace(_summary(directory, location), is_ignored=state.is_ignored, is_database=is_database)
                continue

            state = state.entering(Path(location))
            file_count += len(children)
            for name, status in children.items():
                path = f"{directory}/{name}".removeprefix("/")
                self.statuses[path] = status

                child = f"{self._top}/{path}"
                is_directory = stat.S_ISDIR(status.st_mode)
                child_state = state.of_entry(child, is_directory=is_directory)
                if is_directory:
                    pending.append((path, child_state))
                else:
                    is_tracked = child in self._tracked
                    is_ignored = child_state.is_ignored and not is_tracked
                    yield _file_entry(path, child, status, is_tracked=is_tracked, is_ignored=is_ignored)

        if pending:
            # This entry stands for what was not listed, and exceeds the limit by itself.
            next_directory, _ = pending[-1]
            yield Entry(path=next_directory, type=FileType.DIRECTORY, file_count=FILES_MAX + 1)


def _summary(path: str, location: str) -> Entry:
    """Return one entry for a directory and everything below it."""
    entry = Entry(path=path, type=FileType.DIRECTORY)
    if names.name_of(path) in names.DEPENDENCY_DIRECTORIES:
        return entry  # these are large and rarely sent, so counting their files would slow every `up` down

    file_count = size_bytes = 0
    unreadable = ""
    pending = [location]
    while pending and file_count <= FILES_MAX and size_bytes <= BYTES_MAX:
        directory = pending.pop()
        children = _list_directory(directory)
        if children is None:
            file_count += 1  # it must not pass for empty
            unreadable = unreadable or directory
            continue

        for name, status in children.items():
            if stat.S_ISDIR(status.st_mode):
                pending.append(f"{directory}/{name}")
            elif _type_of(status) is not FileType.SPECIAL and not names.is_placeholder(name):
                file_count += 1
                size_bytes += status.st_size
                unreadable = unreadable or _unreadable(f"{directory}/{name}", status)
    return replace(entry, file_count=file_count, size_bytes=size_bytes, unreadable=unreadable)


def _list_directory(location: str) -> dict[str, os.stat_result] | None:
    """Return a directory's entries, sorted, or None if it cannot be read."""
    children = {}
    try:
        for name in sorted(os.listdir(location)):
            if name[0] not in "._k" or not any(fnmatchcase(name, pattern) for pattern in names.NEVER_SHIPPED):
                try:
                    children[name] = os.lstat(f"{location}/{name}")
                except FileNotFoundError:
                    continue  # a running program has just removed it
    except OSError:
        return None
    return children


def _file_entry(path: str, location: str, status: os.stat_result, *, is_tracked: bool, is_ignored: bool) -> Entry:
    return Entry(
        path=path,
        type=_type_of(status),
        is_tracked=is_tracked,
        is_ignored=is_ignored,
        size_bytes=status.st_size,
        is_database=names.name_of(location) in names.DATABASE_MARKERS or _is_database_file(location, is_tracked),
        is_private=not status.st_mode & stat.S_IROTH,
        unreadable=_unreadable(location, status),
    )


def _is_database_file(location: str, is_tracked: bool) -> bool:
    """Git also tracks text with such a name, for example a name server's `example.com.db`."""
    is_named_so = is_database_file(location)
    if not (is_named_so and is_tracked):
        return is_named_so
    start = _read(Path(location), _SAMPLE_BYTES) if os.path.isfile(location) else b""
    return not start or b"\0" in start


def _unreadable(location: str, status: os.stat_result) -> str:
    is_in_doubt = stat.S_ISREG(status.st_mode) and not status.st_mode & stat.S_IROTH
    return location if is_in_doubt and not os.access(location, os.R_OK) else ""


def _type_of(status: os.stat_result) -> FileType:
    return _FILE_TYPES.get(stat.S_IFMT(status.st_mode)) or FileType.SPECIAL


def _digest(source: Source) -> str:
    """Return a digest of the files that the author maintains, or "" if there are none."""
    files = _maintained_files(source)
    if not files:
        return ""

    digest = hashlib.sha256()
    budget_bytes = _HASHED_BYTES_MAX
    for entry in files:
        digest.update(os.fsencode(f"{entry.path}\0{entry.size_bytes}\0"))
        cost_bytes = entry.size_bytes + _FILE_OVERHEAD_BYTES
        if cost_bytes <= budget_bytes:
            budget_bytes -= cost_bytes
            digest.update(_read(source.location / entry.path, entry.size_bytes))
    return digest.hexdigest()[:16]


def _maintained_files(source: Source) -> list[Entry]:
    """Return the tracked files. If there are none, as without git, return those named like code or configuration."""
    files = [entry for entry in source.entries if entry.type is FileType.FILE and is_content(entry)]
    files.sort(key=lambda entry: entry.path)

    tracked = [entry for entry in files if entry.is_tracked]
    if tracked or source.is_ignored:
        return tracked
    return [entry for entry in files if not entry.is_ignored and names.is_project_file(entry.path or source.path)]


def _read(path: Path, size_bytes: int) -> bytes:
    """Return nothing if the file cannot be read. `Entry.unreadable` reports that, in case the file is needed."""
    try:
        with path.open("rb") as file:
            return file.read(size_bytes)
    except OSError:
        return b""
