"""One file per `Sandbox`, from which the next worker resumes. Never synced: containers last only until a boot."""

from pathlib import Path

from msgspec import DecodeError, json

from pyswarm.proto.log import get_logger
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.own.presence import Presence

log = get_logger(__name__)


class PresenceFiles:
    def __init__(self, paths: NodePaths) -> None:
        self._directory = paths.own_networks

    def read(self) -> dict[str, Presence]:
        """Return them by id. One that is damaged is named in the log, and removed."""
        found = {}
        for file in sorted(self._directory.glob("*.json")):
            try:
                found[file.stem] = json.decode(file.read_bytes(), type=Presence)
            except DecodeError as error:
                log.warning("removing a container's damaged network sandbox file", file=file, error=error)
                file.unlink()
        return found

    def write(self, presence: Presence) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        aside = self._file(presence.id).with_suffix(".new")
        aside.write_bytes(json.encode(presence))
        aside.rename(self._file(presence.id))

    def remove(self, id: str) -> None:
        self._file(id).unlink(missing_ok=True)

    def _file(self, id: str) -> Path:
        return self._directory / f"{id}.json"
