"""`data-root`: keep a node's images, containers and volumes outside /var/lib/pyswarm.

`paths.runtime` becomes a symbolic link to the data root, so that every program and every stored path follows it. Data
is never moved or hidden: a change that would do so is an error in `config.toml`, and the node keeps its last settings
(docs/contributing/decisions/data-root-and-log-defaults.md). A link that the administrator made is left alone unless
`data-root` is set.
"""

import os
import shutil
import sys
from pathlib import Path

from pyswarm.common.atomic_file import Sync, atomic_write, sync_directory
from pyswarm.common.node.lock_file import try_lock
from pyswarm.common.stored_paths import is_directory, is_regular_file, path_exists
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import DEVICES_DIRECTORY, POOL_FILE, NodePaths

_LOCK = "lock"
_DISPOSABLE = frozenset({_LOCK, "seccomp", "images.json", "origins.json"})
"""The files that the runtime leaves in a data root that has no images, containers or volumes."""
_LEFT_BY_PURGE = frozenset({"volumes", "volume-copies", POOL_FILE, DEVICES_DIRECTORY, "lost+found"})


def data_root_error(paths: NodePaths, setting: str) -> str:
    """Return why the node cannot switch to the data root in `setting`, with a remedy, or "" if nothing prevents it."""
    try:
        target = _new_data_root(paths, setting)
        return "" if target is None else _target_error(paths, target) or _source_error(paths, target)
    except OSError as error:
        if sys.platform != "win32" and isinstance(error, PermissionError) and os.geteuid() != 0:
            return ""  # only root can see the node's data
        return f"failed to read {error.filename}: {error.strerror}. Check the path and its disk."


def prepare_data_root(paths: NodePaths, setting: str) -> None:
    """Point `paths.runtime` at the data root. The runtime calls this before it opens its data.

    Raises FailedPrecondition if that would hide data, or if the data root is missing, as when its disk is not mounted.
    """
    if reason := data_root_error(paths, setting):
        raise FailedPrecondition(f"data-root: {reason}", remedy=f"See {paths.config_file}.")
    try:
        if (target := _new_data_root(paths, setting)) is not None:
            _switch(paths, target)
        if not paths.runtime.is_symlink():
            paths.data_root_mark.unlink(missing_ok=True)
        elif not path_exists(paths.data_root_mark):
            if setting:
                _adopt(paths, paths.data_root)
        elif not _is_data_root(paths.data_root):
            raise FailedPrecondition(
                f"the data root {paths.data_root} is missing, or does not contain this node's data",
                remedy=f"Mount its disk. To start again without images, containers and volumes: rm {paths.runtime}",
            )
    except OSError as error:
        raise FailedPrecondition(
            f"failed to set up the data root {setting or paths.runtime}: {error}",
            remedy=f"Check its disk, or correct data-root in {paths.config_file}.",
        ) from error


def _new_data_root(paths: NodePaths, setting: str) -> Path | None:
    """Return the new data root, or None if the node already uses it."""
    if not setting and not path_exists(paths.data_root_mark):
        return None
    target = Path(setting) if setting else paths.runtime
    if target == paths.data_root:
        return None
    is_alias = target != paths.runtime and _realpath(target) == _realpath(paths.runtime)
    return None if is_alias else target


def _target_error(paths: NodePaths, target: Path) -> str:
    if target == paths.runtime:
        return ""
    for managed in (paths.state, paths.runtime, paths.logs, paths.run):
        if _realpath(target).is_relative_to(_realpath(managed)):
            return f"{target} is inside {managed}, which pyswarm manages. Choose a directory elsewhere."
    if os.path.lexists(target) and not _is_data_root(target) and not set(os.listdir(target)) <= _LEFT_BY_PURGE:
        return f"{target} contains files that are not pyswarm's. Choose an empty or new directory."
    return ""


def _source_error(paths: NodePaths, target: Path) -> str:
    source = paths.data_root
    has_moved = target != paths.runtime and _is_data_root(target)
    if not paths.runtime.is_symlink() and is_directory(source) and _has_mounted_disk(source):
        return f"a disk is mounted at or in {source}. Stop pyswarmd, and mount it at {target} instead."
    if _has_data(source):
        if has_moved:
            return f"{source} has images, containers or volumes too. If {target} is a full copy, delete {source}."
        unlink = f"rm {target} && " if target == paths.runtime else ""
        return (
            f"{source} has images, containers or volumes, which {target} would hide. Undo the change, or move them: "
            f"pyswarm-runtime --end-containers 60; systemctl stop pyswarmd; {unlink}mv -T {source} {target}"
        )
    if path_exists(paths.data_root_mark) and paths.runtime.is_symlink() and not _is_data_root(source) and not has_moved:
        return f"the current data root {source} is missing. Mount its disk, or to start empty: rm {paths.runtime}"
    return ""


def has_pool_files(runtime_directory: Path) -> bool:
    """Whether a data root may have cluster volumes, other than on a dedicated disk."""
    try:
        return any(path_exists(runtime_directory / name) for name in (POOL_FILE, DEVICES_DIRECTORY))
    except OSError:
        return True  # unknown, as for a user other than root


def _has_mounted_disk(directory: Path) -> bool:
    """Whether a disk is mounted at or in a directory, apart from the volume pool, which `--end-containers` unmounts."""
    pool = directory / "pool" if path_exists(directory / POOL_FILE) else None
    return any(os.path.ismount(path) for path in (directory, *directory.iterdir()) if path != pool)


def _is_data_root(directory: Path) -> bool:
    """Return whether a pyswarm runtime has used a directory. Docker's data root has no `lock`."""
    return is_regular_file(directory / _LOCK) and is_directory(directory / "containers")


def _has_data(directory: Path) -> bool:
    """Return whether a data root holds data worth keeping. Unknown files count as data."""
    if not is_directory(directory):
        return False
    entries = (entry for entry in directory.iterdir() if entry.name not in _DISPOSABLE)
    return any(not is_directory(entry) or any(entry.iterdir()) for entry in entries)


def _switch(paths: NodePaths, target: Path) -> None:
    """Replace a data root that has no data. If this is interrupted, the next start completes it."""
    if is_directory(paths.runtime) and not try_lock(paths.runtime / _LOCK):
        raise FailedPrecondition(f"another runtime daemon is using {paths.root}", remedy="Stop that daemon.")
    if target != paths.runtime:
        _adopt(paths, target)
    if paths.runtime.is_symlink():
        paths.runtime.unlink()
    elif path_exists(paths.runtime):
        shutil.rmtree(paths.runtime)
    if target != paths.runtime:
        paths.runtime.symlink_to(target)
    sync_directory(paths.state)


def _adopt(paths: NodePaths, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    # Images contain setuid programs, and this directory is not protected by the mode of /var/lib/pyswarm.
    directory.chmod(0o700)
    (directory / "containers").mkdir(mode=0o700, exist_ok=True)
    (directory / _LOCK).touch(0o600)
    sync_directory(directory)
    paths.state.mkdir(parents=True, exist_ok=True, mode=0o700)
    atomic_write(paths.data_root_mark, b"", sync=Sync.CONTENT)


def _realpath(path: Path) -> Path:
    return Path(os.path.realpath(path))
