"""Init layers: a read-only layer above an image with /.dockerenv and mount points for the /etc files. Blocking.

As in Docker, this keeps these files out of the container's writable layer. Unlike in Docker, containers share
their init layers, because creating and freeing five inodes per container would add about 5% to a short run.
"""

import os
import stat
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from pyswarm.agent_runtime.bundle import etc_files

_MARKER = ".dockerenv"
"""Programs such as testcontainers learn from this file that they run in a container."""


class _EtcMetadata(NamedTuple):
    """What an init layer must copy from the image's /etc: overlayfs shows the uppermost layer's owner and mode."""

    mode: int
    uid: int
    gid: int
    missing_links: tuple[str, ...]


class InitLayers:
    """Keeps one layer per `_EtcMetadata` in `root`, which is on the same file system as image layers. Thread-safe."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._lock = threading.Lock()
        self._created: set[_EtcMetadata | None] = set()
        self._etc_of = lru_cache(maxsize=64)(_etc_of)
        self.without_etc = f"{root}/docker"
        """The layer for an image whose /etc is not a plain directory. Its mount points go through the overlay."""

    def layer_for(self, layers: tuple[str, ...], *, with_etc: bool = True) -> str:
        """Return the init layer for an image's layers, lowest first. Raises OSError."""
        try:
            etc = self._etc_of(layers) if with_etc else None
        except FileNotFoundError:
            etc = None  # a layer is missing; the mount will report that
        details = () if etc is None else (f"{etc.mode:o}", str(etc.uid), str(etc.gid), *etc.missing_links)
        layer = "-".join((self.without_etc, *details))
        with self._lock:
            if etc not in self._created:
                _ensure_layer(Path(layer), etc)
                self._created.add(etc)
        return layer


def _etc_of(layers: Sequence[str]) -> _EtcMetadata | None:
    """Merge the layers' /etc as overlayfs does. Raises FileNotFoundError if a layer is missing."""
    merged = list(_entries(layers[::-1], "etc"))
    # Extended attributes, such as an ACL or the mark of an opaque directory, are left to the kernel.
    if not merged or any(not stat.S_ISDIR(status.st_mode) or os.listxattr(path) for path, status in merged):
        return None
    directories, top = [path for path, _ in merged], merged[0][1]
    missing = tuple(name for name in etc_files.LINKS if not _is_visible(directories, name))
    return _EtcMetadata(stat.S_IMODE(top.st_mode), top.st_uid, top.st_gid, missing)


def _is_visible(directories: Sequence[str], name: str) -> bool:
    for _, status in _entries(directories, name):
        is_whiteout = stat.S_ISCHR(status.st_mode) and status.st_rdev == 0
        return not is_whiteout
    return False


def _entries(directories: Sequence[str], name: str) -> Iterator[tuple[str, os.stat_result]]:
    for directory in directories:
        try:
            status = os.lstat(f"{directory}/{name}")
        except FileNotFoundError:
            os.stat(directory)
        else:
            yield f"{directory}/{name}", status


def _ensure_layer(layer: Path, etc: _EtcMetadata | None) -> None:
    """Create what is missing. Every daemon does this before its first use, so a layer need not survive a crash."""
    layer.parent.mkdir(mode=0o700, exist_ok=True)
    _ensure_file(layer / _MARKER, 0o755)
    if etc is None:
        return
    directory = layer / "etc"
    for name in etc_files.NAMES:
        _ensure_file(directory / name, 0o644)
    for name in etc.missing_links:
        with suppress(FileExistsError):
            (directory / name).symlink_to(etc_files.LINKS[name])
    os.chown(directory, etc.uid, etc.gid)
    directory.chmod(etc.mode)


def _ensure_file(path: Path, mode: int) -> None:
    path.parent.mkdir(exist_ok=True)
    with suppress(FileExistsError):
        os.mknod(path, stat.S_IFREG)
    path.chmod(mode)
