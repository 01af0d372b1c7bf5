"""The boot service's state in /var/lib/pyswarm-boot: `memory.json`, and `outcome` for `pyswarm-install --wait`."""

from pathlib import Path
from typing import Final

import msgspec

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.deploy.boot.joining import BootState
from pyswarm.proto.errors import FailedPrecondition, ResourceExhausted

DIRECTORY: Final = Path("/var/lib/pyswarm-boot")
_OK = "ok"
"""`pyswarm-install --wait` compares against this value too."""


class BootFiles:
    def __init__(self, directory: Path) -> None:
        self._state, self._outcome = directory / "memory.json", directory / "outcome"
        self.boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()

    def read(self) -> BootState:
        try:
            return msgspec.json.decode(self._state.read_bytes(), type=BootState)
        except FileNotFoundError:
            return BootState()
        except (msgspec.DecodeError, UnicodeError) as error:
            raise FailedPrecondition(
                f"{self._state} is damaged: {error}",
                remedy="Delete it. If this machine is already a node, it stays in its cluster; otherwise it joins.",
            ) from error

    def write(self, state: BootState) -> None:
        _replace(self._state, msgspec.json.encode(state))

    def write_outcome(self, failure: str) -> None:
        _replace(self._outcome, f"{failure or _OK}\n".encode())

    def clear_failure(self) -> None:
        if self._outcome.exists() and self._outcome.read_text().strip() != _OK:
            self._outcome.unlink()


def _replace(file: Path, content: bytes) -> None:
    try:
        atomic_write(file, content, sync=Sync.FULL)
    except OSError as error:
        raise ResourceExhausted(
            f"cannot write {file}: {error.strerror}", remedy="Free up space on the machine's first disk."
        ) from error
