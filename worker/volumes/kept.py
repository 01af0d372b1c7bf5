"""Record which of this node's volumes hold services' data, as sent by the managers.

Pruning spares them (`common/node/kept_volumes.py`), and required volumes are never recreated empty
(`common/node/required_volumes.py`). Both files are also read while neither agent nor managers run.
"""

from collections.abc import Iterable, Mapping
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.common.node.kept_volumes import is_damaged, read_kept_volumes, write_kept_volumes
from pyswarm.common.node.required_volumes import RequiredVolumes
from pyswarm.common.values.required_volume import RequiredVolume

log = get_logger(__name__)

VolumeProtection = str | RequiredVolume
"""A `RequiredVolume`, or the name of the owning service for a volume that is only protected from pruning."""


class KeptVolumes:
    """The volumes to keep, by name."""

    def __init__(self, file: Path, required: RequiredVolumes | None = None) -> None:
        self._file = file
        self._required = required
        self._volumes: dict[str, VolumeProtection] = {
            **read_kept_volumes(file),
            **(required.read() if required else {}),
        }
        self._needs_write = is_damaged(file)

    def take(self, volumes: Mapping[str, VolumeProtection]) -> None:
        self._store({**self._volumes, **volumes})

    def keep_only(self, volumes: Mapping[str, VolumeProtection]) -> None:
        self._store(dict(volumes))

    def forget(self, names: Iterable[str]) -> None:
        removed = set(names)
        self._store({name: entry for name, entry in self._volumes.items() if name not in removed})

    def _store(self, volumes: dict[str, VolumeProtection]) -> None:
        if volumes == self._volumes and not self._needs_write:
            return
        self._volumes, self._needs_write = volumes, False
        required = {name: entry for name, entry in volumes.items() if isinstance(entry, RequiredVolume)}
        services = {name: entry if isinstance(entry, str) else entry.service for name, entry in volumes.items()}
        try:
            if self._required is not None and required != self._required.read():
                self._required.write(required)
            write_kept_volumes(self._file, services)
        except OSError as error:
            self._needs_write = True
            log.warning("failed to write the list of volumes that hold service data", file=self._file, reason=error)
