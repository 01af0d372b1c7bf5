"""Find the files that containers have written in their writable image mounts (private copies), and keep them.

Only content counts: a file whose owner, mode or times changed, or that was rewritten with the same bytes, is not
reported. Neither are directories without files, mount points, and caches that programs rebuild by themselves. The
container may be running, so no symbolic link in its upper layer is followed.

The untracked files that any image mount came with are kept at the same time (common/specs/storage/untracked_files.py).
"""

import errno
import os
import posixpath
import stat
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Final

from pyswarm.agent_runtime.bundle import etc_files
from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo
from pyswarm.agent_runtime.container.mounts.image_mounts import SUBPATH_FILE, image_mounts_of, image_overlay
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.image.layers.overlay_diff import Change, ChangeKind, changes
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor, directory_descriptor
from pyswarm.agent_runtime.kernel.syscalls import openat2
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.agent_runtime.volume.kept.records import KeptReason, origin_of
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.agent_runtime.volume.merge.files import observe, open_beneath
from pyswarm.common.log import get_logger
from pyswarm.common.specs.storage.image_mounts import WRITTEN_PATHS_MAX
from pyswarm.common.specs.storage.untracked_files import UNTRACKED_FILE_BYTES_MAX
from pyswarm.common.stored_paths import path_exists
from pyswarm.common.values.container_name import TASK_LABEL, is_attached_job_config
from pyswarm.proto.errors import DISK_FULL_REMEDY, FailedPrecondition, ResourceExhausted
from pyswarm.proto.v1 import types_pb2 as types

log = get_logger(__name__)

CACHE_NAMES: Final = frozenset(
    {"__pycache__", ".pytest_cache", ".mypy_cache", ".ruff_cache", ".cache", ".sass-cache", "node_modules"}
)
_CACHE_SUFFIXES: Final = (".pyc", ".pid")
_CHUNK_BYTES: Final = 1024 * 1024
_METACOPY: Final = "trusted.overlay.metacopy"
_KEPT_FILE: Final = "kept"
"""Marks a mount whose files were kept, so that they do not return after a user has removed them."""
_UNTRACKED: Final = "untracked"
"""The directory of an overlay that shows the image without the container's writes."""


class WrittenFileKeeper:
    def __init__(self, store: KeptFiles, host: HostInfo) -> None:
        self._store = store
        self._host = host

    async def keep(self, record: ContainerRecord, *, is_last_chance: bool) -> bool:
        """Keep the files of a task's container that has ended, once. Return whether written ones were ever kept.

        With `is_last_chance`, a full disk raises ResourceExhausted, so that the container and its files stay.
        """
        is_kept = False
        for directory, mount in (
            image_mounts_of(record, self._host).items() if TASK_LABEL in record.config.labels else ()
        ):
            try:
                if mount.writable:
                    is_kept |= await run_to_completion(partial(self._keep, record, Path(directory), mount))
                # The files of `compose run` are those of its service or of the user's checkout, so it loses none.
                if record.created.mounted_images[mount.source].untracked and not is_attached_job_config(record.config):
                    await run_to_completion(partial(self._keep_untracked, record, Path(directory), mount))
            except (OSError, FailedPrecondition) as error:
                log.error("failed to keep a task's written files", container=record.id, mount=mount.target, error=error)
                if is_last_chance and isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
                    raise ResourceExhausted(
                        f"the disk is too full to keep what container {record.id} wrote in {mount.target}, so it stays",
                        remedy=DISK_FULL_REMEDY,
                    ) from error
        return is_kept

    def withdraw(self, source: ContainerRecord, target: ContainerRecord) -> None:
        """Delete what was kept of `source`, because `target` has its private copies now. Blocking; raises OSError."""
        for directory, mount in _private_copies(target, self._host):
            self._store.withdraw(source.config.labels.get(TASK_LABEL, ""), mount.target)
            (directory / _KEPT_FILE).unlink(missing_ok=True)

    def _keep(self, record: ContainerRecord, directory: Path, mount: types.Mount) -> bool:
        if path_exists(directory / _KEPT_FILE):
            return True
        changed = _mount_changes(record, directory, mount).values()
        paths = [change.path for change in changed if has_own_content(directory / "upper", change)]
        if not paths:
            return False
        subpath = _subpath(directory).lstrip("/")
        top = posixpath.dirname(subpath) if paths == [subpath] else subpath  # a single file may be mounted
        origin = origin_of(record.config.labels, posixpath.normpath(mount.target), KeptReason.DISCARDED)
        run_seconds = run_seconds_of(record)
        with directory_descriptor(directory / "upper") as upper:
            root = openat2(upper, top or ".", os.O_RDONLY | os.O_CLOEXEC, resolve=n.RESOLVE_NO_SYMLINKS)
        with closing_descriptor(root):
            self._store.link(origin, root, [posixpath.relpath(p, top or ".") for p in paths], run_seconds=run_seconds)
        (directory / _KEPT_FILE).touch()
        return True

    def _keep_untracked(self, record: ContainerRecord, directory: Path, mount: types.Mount) -> None:
        if not path_exists(directory / SUBPATH_FILE) or path_exists(directory / _UNTRACKED / _KEPT_FILE):
            return
        image, subpath = record.created.mounted_images[mount.source], _subpath(directory).lstrip("/")
        origin = origin_of(record.config.labels, posixpath.normpath(mount.target), KeptReason.SHIPPED)
        with closing_descriptor(image_overlay(image.layers, directory / _UNTRACKED)) as view:
            mounted = (path for path in image.untracked if PurePosixPath(path).is_relative_to(subpath))
            if paths := [path for path in mounted if _is_small_file(view, path)]:
                top = posixpath.dirname(subpath) if paths == [subpath] else subpath
                with closing_descriptor(open_beneath(view, os.fsencode(top), os.O_RDONLY | os.O_DIRECTORY)) as root:
                    self._store.save(origin, root, [posixpath.relpath(path, top or ".") for path in paths])
        (directory / _UNTRACKED / _KEPT_FILE).touch()


def _is_small_file(root: int, path: str) -> bool:
    """Any image can have the label, so its limits are checked again."""
    file = None if "\0" in path else observe(root, os.fsencode(path), sizes=())
    return file is not None and stat.S_ISREG(file.version.mode) and file.version.size_bytes <= UNTRACKED_FILE_BYTES_MAX


def written_files(records: Iterable[ContainerRecord], host: HostInfo) -> types.WrittenFiles:
    """Return what the containers have written. A mount that cannot be read is reported in `error`. Blocking."""
    paths: set[str] = set()
    error_text = ""
    for record in records:
        for directory, mount in _private_copies(record, host):
            try:
                paths.update(_mount_changes(record, directory, mount))
            except OSError as error:
                error_text = f"failed to read {posixpath.normpath(mount.target)}: {error.strerror}"
            except FailedPrecondition as error:
                error_text = f"failed to read {posixpath.normpath(mount.target)}: {error.message}"
    first_paths = (os.fsencode(path).decode(errors="replace") for path in sorted(paths)[:WRITTEN_PATHS_MAX])
    return types.WrittenFiles(paths=first_paths, count=len(paths), error=error_text)


def _private_copies(record: ContainerRecord, host: HostInfo) -> list[tuple[Path, types.Mount]]:
    return [(Path(directory), mount) for directory, mount in image_mounts_of(record, host).items() if mount.writable]


def _mount_changes(record: ContainerRecord, directory: Path, mount: types.Mount) -> dict[str, Change]:
    """Return the changes of one mount, by their paths in the container."""
    if not path_exists(directory / SUBPATH_FILE):
        return {}  # the container was never started
    layers, target = record.created.mounted_images[mount.source].layers, posixpath.normpath(mount.target)
    mount_points = {*(posixpath.normpath(m.target) for m in record.config.mounts), *etc_files.paths_to_mount(())}
    subpath = _subpath(directory)
    with directory_descriptor(directory / "upper") as upper:
        # The mounted directory itself is never a cache, whatever its name.
        changed = written_changes(upper, layers, skip=CACHE_NAMES.difference(subpath.split("/")))
    written = {target + f"/{change.path}".removeprefix(subpath): change for change in changed}
    return {path: change for path, change in written.items() if path == target or path not in mount_points}


def written_changes(
    upper: int,
    layers: Sequence[str],
    *,
    mount_points: Collection[str] | None = None,
    skip: Collection[str] = CACHE_NAMES,
) -> list[Change]:
    """Return the changes of content in an upper directory, without caches."""
    return [
        change
        for change in changes(upper, layers, mount_points, skip=skip)
        if not change.path.endswith(_CACHE_SUFFIXES) and _changes_content(change, upper, layers)
    ]


def run_seconds_of(record: ContainerRecord) -> float:
    return record.outcome.finished_at - record.started_at if record.outcome and record.started_at else 0.0


def _subpath(directory: Path) -> str:
    return os.fsdecode((directory / SUBPATH_FILE).read_bytes()).rstrip("/")


def has_own_content(upper: Path, change: Change) -> bool:
    """False for a deleted file, and for a renamed one whose content is still in the image."""
    is_present = change.kind in (ChangeKind.ADDED, ChangeKind.CHANGED)
    return is_present and _METACOPY not in os.listxattr(upper / change.path, follow_symlinks=False)


def _changes_content(change: Change, upper: int, layers: Sequence[str]) -> bool:
    if change.kind not in (ChangeKind.ADDED, ChangeKind.CHANGED):
        return change.kind is not ChangeKind.IGNORED
    flags, resolve = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, n.RESOLVE_BENEATH | n.RESOLVE_NO_SYMLINKS
    try:
        file = openat2(upper, change.path, flags, resolve=resolve)
    except (FileNotFoundError, NotADirectoryError):
        return False  # removed meanwhile
    with closing_descriptor(file):
        mode = os.fstat(file).st_mode
        if not stat.S_ISREG(mode) and not stat.S_ISLNK(mode):
            return False
        if change.kind is ChangeKind.ADDED:
            return True
        original = next(filter(os.path.lexists, (f"{layer}/{change.path}" for layer in reversed(layers))))
        if stat.S_IFMT(os.lstat(original).st_mode) != stat.S_IFMT(mode):
            return True
        if stat.S_ISLNK(mode):
            return os.readlink("", dir_fd=file) != os.readlink(original)
        return _differs(f"/proc/self/fd/{file}", original)


def _differs(path: str, original: str) -> bool:
    attributes = os.listxattr(path)
    if _METACOPY in attributes:  # its content is still that of a lower file
        return "trusted.overlay.redirect" in attributes
    if os.path.getsize(path) != os.path.getsize(original):
        return True
    with open(path, "rb") as new, open(original, "rb") as old:
        while chunk := old.read(_CHUNK_BYTES):
            if new.read(_CHUNK_BYTES) != chunk:
                return True
    return False
