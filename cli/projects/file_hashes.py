"""Hash the files of a build context, with a cache in the user's cache directory that is keyed by file status."""

import hashlib
import os
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import msgspec

from pyswarm.cli.atomic_file import open_atomic
from pyswarm.cli.client.build import open_context_file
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
    cache_file = cache_directory() / "file-hashes" / hashlib.sha256(os.fsencode(directory)).hexdigest()[:32]
    cache, has_changed = read_cache(cache_file, _Cache) or {}, False
    settled_ns = (SYSTEM_CLOCK.now() - _TIMESTAMP_RESOLUTION_SECONDS) * 1e9
    for entry in entries:
        if not stat.S_ISREG(entry.mode):
            continue
        status, cached = (entry.size, entry.modified_ns, entry.stamp), cache.get(entry.path)
        if cached is not None and cached[:3] == status:
            entry.sha256 = cached[3]
            continue
        entry.sha256 = _sha256(directory / os.fsdecode(entry.path))
        if entry.modified_ns < settled_ns:
            cache[entry.path], has_changed = (*status, entry.sha256), True
    if has_changed:
        # Other builds may use other files of this directory, so only the entries of deleted files are dropped.
        unlisted = cache.keys() - {entry.path for entry in entries}
        for path in unlisted:
            if not os.path.lexists(directory / os.fsdecode(path)):
                del cache[path]
        write_cache(cache_file, cache)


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
            remove_oldest_files(file.parent, keep=CACHE_FILES_MIN)
