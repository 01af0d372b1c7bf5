"""Pass the journal of a database file that is mounted alone from one task's container to the next.

The journal is beside the mount, in the container's writable layer, and has the latest transactions. New mounts of this
kind are refused (common/specs/storage/database_files.py), but services that have one keep it.

   <root>/<hash of the file's path>/   the journals. The directory has the time at which their container ended
"""

import asyncio
import hashlib
import os
import posixpath
import stat
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from pyswarm.agent_runtime.bundle.spec_inputs import volume_directory
from pyswarm.agent_runtime.container.mounts.root_view import view_of_files
from pyswarm.agent_runtime.container.prepare import Preparer
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.calls import close_all
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor, directory_descriptor
from pyswarm.agent_runtime.kernel.files import rootfs_files
from pyswarm.agent_runtime.kernel.files.copying import copy_entry
from pyswarm.agent_runtime.kernel.files.trees import remove_partial, remove_tree
from pyswarm.agent_runtime.kernel.syscalls import openat2, syncfs
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.agent_runtime.volume.copies.store import disk_errors
from pyswarm.common.specs.storage.database_files import is_database_file
from pyswarm.common.stored_paths import path_exists
from pyswarm.common.values.container_name import TASK_LABEL
from pyswarm.proto.v1 import types_pb2 as types

_SUFFIXES: Final = ("-wal", "-journal", ".wal")
"""Those of SQLite and DuckDB."""


class _Database(NamedTuple):
    path: str
    target: str


class DatabaseJournals:
    """The methods raise SwarmError."""

    def __init__(self, root: Path, preparer: Preparer) -> None:
        self._root = root
        self._preparer = preparer
        self._lock = asyncio.Lock()

    async def save(self, record: ContainerRecord) -> None:
        """Call it before the layer of a container that has ended is erased."""
        for database in self._databases_of(record):
            async with self._lock:
                with disk_errors(f"keep the journal of {database.target}", self._root):
                    await run_to_completion(partial(self._save, record, database))

    async def prepare(self, record: ContainerRecord, others: Iterable[ContainerRecord]) -> bool:
        """Return whether there are journals for a container that is about to start."""
        paths = {database.path for database in self._databases_of(record)}
        if not paths:
            return False
        users = [other for other in others if any(each.path in paths for each in self._databases_of(other))]
        if any(user.is_alive for user in users):
            return False

        for user in users:
            await self.save(user)
        return any(path_exists(self._directory(path)) for path in paths)

    async def restore(self, record: ContainerRecord) -> None:
        """Put the journals into a container that has no process."""
        for database in self._databases_of(record):
            async with self._lock:
                with disk_errors(f"restore the journal of {database.target}", self._root):
                    await run_to_completion(partial(self._restore, record, database))

    def _databases_of(self, record: ContainerRecord) -> list[_Database]:
        databases = []
        for mount in record.config.mounts if TASK_LABEL in record.config.labels else ():
            if not mount.read_only and (path := self._file_of(record, mount)):
                databases.append(_Database(path, posixpath.normpath(mount.target)))
        return databases

    def _file_of(self, record: ContainerRecord, mount: types.Mount) -> str:
        """A host path is judged by its name, because it may be on a file server that does not answer."""
        if mount.type == types.BIND:
            return mount.source if is_database_file(mount.target) else ""
        if mount.type != types.VOLUME or not mount.subpath or mount.volume.options or mount.volume.driver:
            return ""
        path = f"{volume_directory(record.id, mount, self._preparer.host)}/{mount.subpath}"
        return path if os.path.isfile(path) else ""

    def _directory(self, path: str) -> Path:
        return self._root / hashlib.sha256(os.fsencode(path)).hexdigest()

    def _save(self, record: ContainerRecord, database: _Database) -> None:
        saved, ended_at = self._directory(database.path), record.outcome.finished_at if record.outcome else 0.0
        is_superseded = path_exists(saved) and saved.stat().st_mtime >= ended_at
        if not record.started_at or is_superseded or not _is_unchanged_since(database.path, ended_at):
            return

        parent, name = posixpath.split(database.target)
        flags, resolve = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, n.RESOLVE_IN_ROOT | n.RESOLVE_NO_SYMLINKS
        try:
            with directory_descriptor(Path(self._preparer.state.writable(record)) / "upper") as upper:
                source = openat2(upper, parent, flags, resolve=resolve)
        except (FileNotFoundError, NotADirectoryError):
            return

        with closing_descriptor(source):
            if journals := _journals_in(source, name):
                _replace_directory(saved, source, journals, ended_at)

    def _restore(self, record: ContainerRecord, database: _Database) -> None:
        saved = self._directory(database.path)
        if not path_exists(saved):
            return

        # A journal would corrupt a file that someone has replaced or written since.
        if not _is_unchanged_since(database.path, saved.stat().st_mtime):
            remove_tree(str(saved))
            return

        parent, name = posixpath.split(database.target)
        descriptors: list[int] = []
        try:
            root = view_of_files(self._preparer, record, descriptors, to_write=True)
            descriptors.append(target := rootfs_files.make_directory(root, parent))
            # A container that has taken over its predecessor's files has the latest journal already.
            if not _journals_in(target, name):
                with directory_descriptor(saved) as source:
                    for journal in _journals_in(source, name):
                        copy_entry(source, target, journal)
        finally:
            close_all(descriptors)


def _replace_directory(directory: Path, source: int, names: Iterable[str], modified_at: float) -> None:
    temporary = directory.with_suffix(".new")
    remove_partial(temporary)
    temporary.mkdir(mode=0o700, parents=True)
    with directory_descriptor(temporary) as target:
        for name in names:
            copy_entry(source, target, name)
        os.utime(target, (modified_at, modified_at))
        syncfs(target)
    remove_partial(directory)
    temporary.rename(directory)


def _is_unchanged_since(path: str, time: float) -> bool:
    return path_exists(Path(path)) and os.stat(path).st_ctime <= time


def _journals_in(directory: int, database_name: str) -> list[str]:
    return [database_name + suffix for suffix in _SUFFIXES if _is_file(directory, database_name + suffix)]


def _is_file(directory: int, name: str) -> bool:
    try:
        return stat.S_ISREG(os.lstat(name, dir_fd=directory).st_mode)
    except FileNotFoundError:
        return False
