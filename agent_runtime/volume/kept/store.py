"""Store sets of kept files on the containers' file system. Blocking and thread-safe.

   <runtime>/kept-files/<id>/set.json   a `KeptSet`
                             files/     by their paths in the mount or volume
                        .<random>/      a set that is being built or erased; the next daemon erases it

A set is only a part of a folder. It is therefore no volume copy (`copies/store.py`), and no restore can name it.
"""

import errno
import filecmp
import os
import posixpath
import stat
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor, directory_descriptor
from pyswarm.agent_runtime.kernel.files.copying import copy_attributes, copy_entry
from pyswarm.agent_runtime.kernel.files.trees import remove_partial, tree_bytes
from pyswarm.agent_runtime.kernel.syscalls import openat2, syncfs
from pyswarm.agent_runtime.volume.kept.records import KeptOrigin, KeptReason, KeptSet, sets_over_quota
from pyswarm.common.atomic_file import Sync, atomic_write, sync_directory
from pyswarm.common.log import get_logger
from pyswarm.common.specs.storage.image_mounts import WRITTEN_PATHS_MAX
from pyswarm.common.stored_paths import list_matching, path_exists

log = get_logger(__name__)

_RECORD: Final = "set.json"
_FILES: Final = "files"
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_SINGLE_SYNCS_MAX: Final = 32
"""Up to this many files are synced one by one: syncing the file system also waits for other containers' writes."""


class KeptFiles:
    def __init__(self, root: Path, now: Callable[[], float]) -> None:
        self.root = root
        self._now = now
        self._lock = threading.RLock()
        self._records: dict[str, KeptSet | None] = {}
        """A cache, because every usage sample lists the sets. None stands for a damaged record."""
        self._carried_over: set[tuple[str, str]] = set()

    def save(self, origin: KeptOrigin, root: int, paths: Sequence[str]) -> str:
        """Copy files, links and whole directories from beneath the directory `root`, and return the set's id.

        No symbolic link is followed. The set is complete and durable on return. Raises OSError, and keeps nothing then.
        """
        with self._staging() as directory, directory_descriptor(directory / _FILES) as files:
            written_at = now = self._now()
            for path in _outermost(paths):
                parent, name = posixpath.split(path)
                with _mirrored_directory(root, files, parent) as (source, target):
                    copy_entry(source, target, name)
                    written_at = min(written_at, os.lstat(name, dir_fd=source).st_mtime)
            sync_paths(files, list(_syncable_paths(directory / _FILES)))
            return self._add(directory, origin, run_seconds=now - written_at)

    def link(self, origin: KeptOrigin, root: int, paths: Sequence[str], *, run_seconds: float) -> None:
        """Keep files of a container that has ended. Hard links take no time or space, whatever the files' size.

        Raises OSError.
        """
        with self._lock, self._staging() as directory, directory_descriptor(directory / _FILES) as files:
            if (origin.task_id, origin.target) in self._carried_over:
                return
            for parent, name in map(posixpath.split, paths):
                with _mirrored_directory(root, files, parent) as (source, target):
                    _link_or_copy(source, target, name)
            if os.fstat(root).st_dev != os.fstat(files).st_dev:
                syncfs(files)
            self._add(directory, origin, run_seconds=run_seconds)

    def _add(self, directory: Path, origin: KeptOrigin, *, run_seconds: float) -> str:
        """If the mount's latest set has the same content, as when a task is retried, that one is renewed instead."""
        kept = replace(self._describe(directory, origin), run_seconds=run_seconds)
        with self._lock:
            earlier = [each for each in self.all() if replace(each.origin, task_id=origin.task_id) == origin]
            if earlier and _are_identical(self.files_of((latest := earlier[-1]).id), directory / _FILES):
                kept = replace(kept, id=latest.id, run_seconds=max(run_seconds, latest.run_seconds))
                atomic_write(self.root / kept.id / _RECORD, msgspec.json.encode(kept), sync=Sync.FULL)
                self._records[kept.id] = kept
            else:
                self._publish(directory, kept)
                self._enforce_quota()
        return kept.id

    def discard_of(self, task_id: str, target: str) -> None:
        """Delete what was kept of a task's private copy, because a volume has those files now. Raises OSError."""
        with self._lock:
            self._carried_over.add((task_id, posixpath.normpath(target)))  # its container may not have ended yet
            self.withdraw(task_id, target)

    def withdraw(self, task_id: str, target: str) -> None:
        """Delete what has been kept of a task's private copy so far. Raises OSError."""
        mount = (task_id, posixpath.normpath(target))
        with self._lock:
            for kept in self.all():
                if kept.origin.reason is KeptReason.DISCARDED and (kept.origin.task_id, kept.origin.target) == mount:
                    self.remove(kept.id)

    def _enforce_quota(self) -> None:
        """Expiry and a full disk are left to the disk policy (`disk/policy.py`)."""
        disk = os.statvfs(self.root)
        for kept in sets_over_quota(self.all(), disk_bytes=disk.f_blocks * disk.f_frsize):
            log.info("deleting saved files early to bound their disk use", id=kept.id, mount=kept.mount)
            self.remove(kept.id)

    def all(self) -> list[KeptSet]:
        """Return every set, oldest first. Does not wait for other calls. Raises OSError."""
        records = (self._record(directory) for directory in list_matching(self.root, "[!.]*"))
        return sorted(filter(None, records), key=lambda kept: kept.kept_at)

    def files_of(self, kept_id: str) -> Path:
        return self.root / kept_id / _FILES

    def remove(self, kept_id: str) -> None:
        """Delete a set that `all` has returned, if it still exists. This works on a full disk. Raises OSError."""
        temporary = self._temporary_path()
        with self._lock:
            if path_exists(self.root / kept_id):
                (self.root / kept_id).rename(temporary)
            self._records.pop(kept_id, None)
        remove_partial(temporary)

    def leftovers(self) -> list[str]:
        """Return the temporary directories that a previous daemon left, to be erased."""
        return [str(path) for path in list_matching(self.root, ".*")]

    def _record(self, directory: Path) -> KeptSet | None:
        with suppress(KeyError):
            return self._records[directory.name]
        kept = None
        try:
            kept = msgspec.json.decode((directory / _RECORD).read_bytes(), type=KeptSet)
        except (FileNotFoundError, NotADirectoryError, msgspec.DecodeError) as error:
            log.warning("ignoring saved files without a valid record", path=directory, error=error)
        return self._records.setdefault(directory.name, kept)

    def _temporary_path(self) -> Path:
        return self.root / f".{os.urandom(6).hex()}"

    @contextmanager
    def _staging(self) -> Iterator[Path]:
        if not path_exists(self.root):
            self.root.mkdir(mode=0o700, exist_ok=True)  # for root alone: a container may have left setuid programs
            sync_directory(self.root.parent)
        directory = self._temporary_path()
        try:
            (directory / _FILES).mkdir(parents=True)
            yield directory
        except RecursionError as error:
            raise OSError(errno.ELOOP, "directories are nested too deeply") from error
        finally:
            remove_partial(directory)

    def _describe(self, directory: Path, origin: KeptOrigin) -> KeptSet:
        paths = sorted(_file_paths(directory / _FILES))
        return KeptSet(
            id=directory.name.lstrip("."),
            origin=origin,
            kept_at=self._now(),
            paths=tuple(os.fsencode(path).decode(errors="replace") for path in paths[:WRITTEN_PATHS_MAX]),
            count=len(paths),
            size_bytes=tree_bytes(str(directory / _FILES)),
        )

    def _publish(self, directory: Path, kept: KeptSet) -> None:
        atomic_write(directory / _RECORD, msgspec.json.encode(kept), sync=Sync.FULL)
        directory.rename(self.root / kept.id)
        sync_directory(self.root)


def sync_paths(root: int, paths: Sequence[bytes]) -> None:
    """Make regular files and directories beneath the directory `root` durable. Raises OSError."""
    if len(paths) > _SINGLE_SYNCS_MAX:
        syncfs(root)
        return
    flags, resolve = os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC, n.RESOLVE_BENEATH | n.RESOLVE_NO_SYMLINKS
    for path in paths:
        with closing_descriptor(openat2(root, os.fsdecode(path) or ".", flags, resolve=resolve)) as file:
            os.fsync(file)


def _syncable_paths(root: Path) -> Iterator[bytes]:
    for parent, _, names, descriptor in os.fwalk(root):
        regular = [name for name in names if stat.S_ISREG(os.lstat(name, dir_fd=descriptor).st_mode)]
        yield from (os.fsencode(os.path.relpath(f"{parent}/{name}", root)) for name in (*regular, "."))


def _outermost(paths: Sequence[str]) -> list[str]:
    """Return the paths that are not inside another of them. Raises OSError for one that is not beneath its root."""
    unique = set(map(posixpath.normpath, paths))
    for path in unique:
        if path.split("/")[0] in ("", ".", ".."):
            raise OSError(errno.EINVAL, "not a path beneath the directory", path)
    return sorted(path for path in unique if unique.isdisjoint(map(str, Path(path).parents)))


@contextmanager
def _mirrored_directory(source_root: int, target_root: int, path: str) -> Iterator[tuple[int, int]]:
    """Open a directory beneath both roots. Beneath the second, it is created with the attributes of the first."""
    if not path:
        yield source_root, target_root
        return
    parent, name = posixpath.split(path)
    with (
        _mirrored_directory(source_root, target_root, parent) as (source_parent, target_parent),
        closing_descriptor(openat2(source_parent, name, _DIRECTORY, resolve=n.RESOLVE_NO_SYMLINKS)) as source,
    ):
        if is_new := not os.access(name, os.F_OK, dir_fd=target_parent, follow_symlinks=False):
            os.mkdir(name, 0o700, dir_fd=target_parent)
        with closing_descriptor(openat2(target_parent, name, _DIRECTORY, resolve=n.RESOLVE_NO_SYMLINKS)) as target:
            if is_new:
                copy_attributes(source, target)
            yield source, target


def _link_or_copy(source: int, target: int, name: str) -> None:
    try:
        os.link(name, name, src_dir_fd=source, dst_dir_fd=target, follow_symlinks=False)
    except OSError as error:
        if error.errno != errno.EXDEV:  # an administrator may have mounted a disk on the containers' directory
            raise
        copy_entry(source, target, name)


def _are_identical(first: Path, second: Path) -> bool:
    paths = set(_file_paths(first))
    return paths == set(_file_paths(second)) and all(_has_same_content(first / path, second / path) for path in paths)


def _has_same_content(first: Path, second: Path) -> bool:
    if first.is_symlink() or second.is_symlink():
        return first.is_symlink() and second.is_symlink() and first.readlink() == second.readlink()
    return filecmp.cmp(first, second, shallow=False)


def _file_paths(root: Path) -> Iterator[str]:
    """Yield the relative paths of everything but directories."""
    for parent, directories, names, descriptor in os.fwalk(root):
        links = [name for name in directories if stat.S_ISLNK(os.lstat(name, dir_fd=descriptor).st_mode)]
        yield from (os.path.relpath(f"{parent}/{name}", root) for name in (*names, *links))
