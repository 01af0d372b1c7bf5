"""Protect the layers of running builds and of the build cache, which belong to no image, from garbage collection.

Cached steps are stored as files, so that their layers are protected even before a daemon has built anything. The files
are not fsynced: a torn file, or one whose layers are gone, only means that the step runs again.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from pyswarm.agent_runtime.image.content import disk_error
from pyswarm.common.stored_paths import list_matching

Stack = tuple[str, ...]
"""Layers by their diff ids, the lowest first."""


class CachedStep(msgspec.Struct, frozen=True):
    """A cached build step. Its result is the last layer of `stack`."""

    stack: Stack
    description: str
    created_at: float


class LayerHolds:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.active: dict[object, set[Stack]] = {}
        """Stacks held by running operations, keyed by holder."""

    def use(self, key: str) -> CachedStep | None:
        """Return a cached step, and update its time of last use."""
        step = self._read(key)
        if step is not None:
            with suppress(FileNotFoundError):
                os.utime(self._directory / key)
        return step

    def _read(self, key: str) -> CachedStep | None:
        try:
            return msgspec.json.decode((self._directory / key).read_bytes(), type=CachedStep)
        except (FileNotFoundError, msgspec.DecodeError):
            return None

    def write(self, key: str, step: CachedStep) -> None:
        """Raises ResourceExhausted."""
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            (self._directory / key).write_bytes(msgspec.json.encode(step))
        except OSError as error:
            raise disk_error(error, "the build cache", self._directory) from error

    def remove(self, key: str) -> None:
        (self._directory / key).unlink(missing_ok=True)

    def all(self) -> Iterator[tuple[str, CachedStep | None, float]]:
        """Yield each step's key, its record (None if torn) and the time of its last use. Blocks."""
        for path in list_matching(self._directory, "*"):
            with suppress(FileNotFoundError):
                yield path.name, self._read(path.name), path.stat().st_mtime
