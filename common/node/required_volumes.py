"""Distinguish a vanished `local` volume from a new one, so that it is never silently recreated empty.

The agent writes which volumes the managers require on this node. The runtime records which volumes were removed on
request. Both then call `affected_service`, which needs no manager.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.stored_paths import is_directory, path_exists, remove_oldest_files
from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.proto.paths import NodePaths

REMOVALS_MAX: Final = 1000
"""At least this many recent removals are remembered."""


class RequiredVolumes:
    """The node's required volumes and recent removals. Callers must validate volume names first."""

    def __init__(self, paths: NodePaths) -> None:
        self._file = paths.required_volumes_file
        self._volumes = paths.volumes
        self._removals = paths.runtime / "removed-volumes"

    def affected_service(self, name: str) -> str:
        """Return the service that requires this volume if the volume has vanished, or else "".

        A volume that a user removed before recreating its service does not count: that is the usual way to start
        afresh.
        """
        if self.exists(name) or (required := self.read().get(name)) is None:
            return ""
        return "" if required.is_inherited and path_exists(self._removals / name) else required.service

    def exists(self, name: str) -> bool:
        return path_exists(self._volumes / name)

    def read(self, read: Callable[[Path], bytes] = Path.read_bytes) -> dict[str, RequiredVolume]:
        """A damaged or missing file counts as empty: the managers resend it."""
        try:
            return msgspec.json.decode(read(self._file), type=dict[str, RequiredVolume])
        except (FileNotFoundError, msgspec.DecodeError):
            return {}

    def write(self, volumes: Mapping[str, RequiredVolume]) -> None:
        """Raises OSError."""
        atomic_write(self._file, msgspec.json.encode(volumes), sync=Sync.CONTENT)

    def removals(self) -> list[str]:
        return sorted(path.name for path in self._removals.iterdir()) if is_directory(self._removals) else []

    def forget_removal(self, name: str) -> None:
        """Call this when a volume with this name exists again. Raises OSError."""
        (self._removals / name).unlink(missing_ok=True)

    def record_removal(self, name: str) -> None:
        """Raises OSError."""
        self._removals.mkdir(exist_ok=True)
        (self._removals / name).touch()
        remove_oldest_files(self._removals, keep=REMOVALS_MAX)
