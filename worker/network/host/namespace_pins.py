"""Restore the bind mounts of containers' network namespaces. Methods block: call them from one thread."""

from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from pyswarm.worker.network.container_ends import processes_in
from pyswarm.worker.network.kernel import namespaces
from pyswarm.worker.network.periodic_repair import log_restored
from pyswarm.worker.network.rtnetlink import RtnetlinkSocket


class _Pin(NamedTuple):
    path: Path
    inode: int
    container_id: str


class NamespacePins:
    """Identifies a namespace by the host end of a veth pair into it. Checking an intact one costs one `stat`."""

    def __init__(self, rtnl: RtnetlinkSocket) -> None:
        self._rtnl = rtnl
        self._pins: dict[str, _Pin] = {}

    def add(self, link: str, namespace: Path, container_id: str) -> None:
        self._pins[link] = _Pin(namespace, namespace.stat().st_ino, container_id)

    def discard(self, link: str) -> None:
        self._pins.pop(link, None)

    def restore(self) -> list[str]:
        """Return the links whose namespaces were destroyed because no process kept them alive."""
        return [link for link, pin in self._pins.items() if not _is_intact(pin) and not self._pin_again(link, pin)]

    def _pin_again(self, link: str, pin: _Pin) -> bool:
        for process in processes_in(pin.inode):
            with (
                suppress(FileNotFoundError, ProcessLookupError),
                closing(namespaces.NamespaceHandle(process / "ns/net")) as held,
            ):
                # The kernel reuses the inode number of a namespace that has ended, but then the pair has ended too.
                if self._rtnl.state(link) is not None:
                    held.pin(pin.path)
                    log_restored([f"bind mount {pin.path}"], container=pin.container_id)
                    return True
        return False


def _is_intact(pin: _Pin) -> bool:
    try:
        return pin.path.stat().st_ino == pin.inode
    except FileNotFoundError:
        return False
