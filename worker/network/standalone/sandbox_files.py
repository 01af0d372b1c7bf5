"""One file per `Sandbox`, from which the next worker resumes. Never synced: containers last only until a boot."""

from pathlib import Path

from msgspec import DecodeError, json

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import list_matching
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.standalone.sandbox import Sandbox

log = get_logger(__name__)


class SandboxFiles:
    def __init__(self, paths: NodePaths) -> None:
        self._directory = paths.own_networks

    def read(self) -> dict[str, Sandbox]:
        """Return them by id. One that is damaged is named in the log, and removed."""
        sandboxes = {}
        for file in sorted(list_matching(self._directory, "*.json")):
            try:
                sandboxes[file.stem] = json.decode(file.read_bytes(), type=Sandbox)
            except DecodeError as error:
                log.warning("removing a container's damaged network sandbox file", file=file, error=error)
                file.unlink()
        return sandboxes

    def write(self, sandbox: Sandbox) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        atomic_write(self._file(sandbox.id), json.encode(sandbox), sync=Sync.NONE)

    def remove(self, id: str) -> None:
        self._file(id).unlink(missing_ok=True)

    def _file(self, id: str) -> Path:
        return self._directory / f"{id}.json"
