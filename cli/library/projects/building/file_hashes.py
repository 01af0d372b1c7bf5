"""Hash the files of a build context, with a cache in the user's cache directory that is keyed by file status."""

import hashlib
import os
import stat
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import msgspec

from pyswarm.cli.atomic_file import open_atomic
from pyswarm.cli.client.builds.build import open_context_file
from pyswarm.cli.settings import give_to_home_owner
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.stored_paths import remove_oldest_files
from pyswarm.proto.v1 import build_pb2 as pb

T = TypeVar("T")

CACHE_FILES_MIN = 200
"""At least this many recent files of each cache are kept. A CI runner may build in a new directory every time."""

_TIMESTAMP_RESOLUTION_SECONDS = 2.0
"""The coarsest of common file systems. A file that is younger could change again without a new modification time."""
_CHUNK_BYTES = 1 << 20

_Cache = dict[bytes, tuple[int, int, int, bytes]]
"""The size, modification time, stamp and SHA-256 of each path."""


def add_hashes(directory: Path, entries: Sequence[pb.ContextEntry]) -> None:
    """Set `sha256` in the entries of regular files. Raises OSError."""
    cache = HashCache(directory)
    for entry in entries:
        if stat.S_ISREG(entry.mode):
            entry.sha256 = cache.sha256(entry.path, (entry.size, entry.modified_ns, entry.stamp))
    cache.save(entry.path for entry in entries)


class HashCache:
    """The hashes of the regular files below one directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file = cache_directory() / "file-hashes" / hashlib.sha256(os.fsencode(directory)).hexdigest()[:32]
        self._cache = read_cache(self._file, _Cache) or {}
        self._has_changed = False
        self._settled_ns = (SYSTEM_CLOCK.now() - _TIMESTAMP_RESOLUTION_SECONDS) * 1e9

    def sha256(self, path: bytes, status: tuple[int, int, int]) -> bytes:
        """Read a file only if its `status` is new: its size, modification time and stamp. Raises OSError."""
        cached = self._cache.get(path)
        if cached is not None and cached[:3] == status:
            return cached[3]
        digest = _sha256(self._directory / os.fsdecode(path))
        if status[1] < self._settled_ns:
            self._cache[path], self._has_changed = (*status, digest), True
        return digest

    def save(self, listed: Iterable[bytes]) -> None:
        """Other builds may use files that are not `listed`, so only the entries of deleted files are dropped."""
        if self._has_changed:
            for path in self._cache.keys() - listed:
                if not os.path.lexists(self._directory / os.fsdecode(path)):
                    del self._cache[path]
            write_cache(self._file, self._cache)


def cache_directory() -> Path:
    """Return the platform's directory for a user's caches. `XDG_CACHE_HOME` overrides it on every platform."""
    defaults = {"win32": os.environ.get("LOCALAPPDATA", "~/AppData/Local"), "darwin": "~/Library/Caches"}
    override = os.environ.get("XDG_CACHE_HOME", "")
    root = override if os.path.isabs(override) else os.path.expanduser(defaults.get(sys.platform, "~/.cache"))
    return Path(root, "pyswarm")


def _sha256(path: Path) -> bytes:
    digest = hashlib.sha256()
    with open_context_file(path) as file:
        while data := file.read(_CHUNK_BYTES):
            digest.update(data)
    return digest.digest()


def read_cache(file: Path, content: type[T]) -> T | None:
    """Return None if the file is missing or damaged: the caller then does the work again."""
    try:
        return msgspec.msgpack.decode(file.read_bytes(), type=content)
    except (OSError, msgspec.DecodeError):
        return None


def write_cache(file: Path, cache: object) -> None:
    # The cache only saves time, and a CI job may have no writable home directory.
    with suppress(OSError):
        if file.is_absolute():
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with open_atomic(file) as stream:
                stream.write(msgspec.msgpack.encode(cache))
            give_to_home_owner(file)
            remove_oldest_files(file.parent, keep=CACHE_FILES_MIN)
