"""Find the files that containers have written in their writable image mounts. Blocking.

Only content counts: a file whose owner, mode or times changed, or that was rewritten with the same bytes, is not
reported. Neither are directories without files, mount points, and caches that programs rebuild by themselves. The
container may be running, so no symbolic link in its upper layer is followed.
"""

import os
import posixpath
import stat
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from pyswarm.agent_runtime.bundle import etc_files
from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo
from pyswarm.agent_runtime.container.mounts.image_mounts import SUBPATH_FILE, image_mounts_of
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.image.layers.overlay_diff import Change, ChangeKind, changes
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor, directory_descriptor
from pyswarm.agent_runtime.kernel.syscalls import openat2
from pyswarm.common.specs.image_mounts import WRITTEN_PATHS_MAX
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import types_pb2 as types

_CACHE_NAMES: Final = frozenset(
    {"__pycache__", ".pytest_cache", ".mypy_cache", ".ruff_cache", ".cache", ".sass-cache", "node_modules"}
)
_CACHE_SUFFIXES: Final = (".pyc", ".pid")
_CHUNK_BYTES: Final = 1024 * 1024


def written_files(records: Iterable[ContainerRecord], host: HostInfo) -> types.WrittenFiles:
    """Return what the containers have written. A mount that cannot be read is reported in `error`."""
    paths: set[str] = set()
    error_text = ""
    for record in records:
        mount_points = {posixpath.normpath(mount.target) for mount in record.config.mounts}
        mount_points.update(etc_files.paths_to_mount(()))
        for directory, mount in image_mounts_of(record, host).items():
            if not mount.writable:
                continue
            layers, target = record.created.mounted_images[mount.source].layers, posixpath.normpath(mount.target)
            try:
                paths |= set(_written_paths(Path(directory), layers, target)) - (mount_points - {target})
            except OSError as error:
                error_text = f"failed to read {target}: {error.strerror}"
            except FailedPrecondition as error:
                error_text = f"failed to read {target}: {error.message}"
    first_paths = (os.fsencode(path).decode(errors="replace") for path in sorted(paths)[:WRITTEN_PATHS_MAX])
    return types.WrittenFiles(paths=first_paths, count=len(paths), error=error_text)


def _written_paths(directory: Path, layers: Sequence[str], target: str) -> Iterator[str]:
    if not path_exists(directory / SUBPATH_FILE):
        return  # the container was never started
    subpath = os.fsdecode((directory / SUBPATH_FILE).read_bytes()).rstrip("/")
    with directory_descriptor(directory / "upper") as upper:
        # The mounted directory itself is never a cache, whatever its name.
        for change in changes(upper, layers, skip=_CACHE_NAMES.difference(subpath.split("/"))):
            if not change.path.endswith(_CACHE_SUFFIXES) and _changes_content(change, upper, layers):
                yield target + f"/{change.path}".removeprefix(subpath)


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
    if "trusted.overlay.metacopy" in attributes:  # its content is still that of a lower file
        return "trusted.overlay.redirect" in attributes
    if os.path.getsize(path) != os.path.getsize(original):
        return True
    with open(path, "rb") as new, open(original, "rb") as old:
        while chunk := old.read(_CHUNK_BYTES):
            if new.read(_CHUNK_BYTES) != chunk:
                return True
    return False
