"""Keep containers' veth pairs to a bridge intact, with the bind mounts of their namespaces.

Subclasses know how the pairs of their kind of bridge are configured. Methods block: call them from one thread.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import Generic, NamedTuple, Protocol, TypeVar

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.rtnetlink import LINK_GROUPS, Link, RtnetlinkSocket, Watch
from pyswarm.worker.network.repair.container_ends import ContainerEnd, ContainerEnds, has_net_admin, processes_in
from pyswarm.worker.network.repair.periodic_repair import log_restored

log = get_logger(__name__)


class VethPair(Protocol):
    @property
    def name(self) -> str:
        """The name of the host end."""

    @property
    def container_id(self) -> str: ...

    @property
    def namespace(self) -> Path: ...


P = TypeVar("P", bound=VethPair)


class VethRepair(ABC, Generic[P]):
    """Links are only read after the kernel has announced a change, so an idle container costs one `stat`."""

    def __init__(self, rtnl: RtnetlinkSocket) -> None:
        self._rtnl = rtnl
        self._watch = Watch(LINK_GROUPS)
        self._container_ends = ContainerEnds(rtnl)
        self._pins = NamespacePins(rtnl)
        self._needs_comparison = True
        self._pairs: dict[str, P] = {}
        """Keyed by the name of the host end."""

    def adopt(self, pair: P) -> None:
        """Keep a pair intact from now on. Its namespace must be pinned."""
        name = pair.name
        self._pairs[name] = pair
        self._pins.add(name, pair.namespace, pair.container_id)
        self._container_ends.add(name)

    def discard(self, name: str) -> None:
        """Stop restoring the pair whose host end has this name."""
        self._pairs.pop(name, None)
        self._pins.discard(name)
        self._container_ends.discard(name)

    def restore(self) -> None:
        """Raises FailedPrecondition, after everything else was restored, if a pair cannot be recreated."""
        for name in self._pins.restore():
            self.discard(name)
        self._needs_comparison |= bool(self._watch.sender_ports())
        try:
            if self._needs_comparison:
                self._restore_host_ends()
                self._needs_comparison = False
        finally:
            self._container_ends.restore(lambda name: self._container_end(self._pairs[name]))

    def close(self) -> None:
        self._watch.close()
        self._container_ends.close()

    @abstractmethod
    def _restore_ports(self, existing: Iterable[tuple[P, Link]]) -> None:
        """Restore the settings of the host ends that exist."""

    @abstractmethod
    def _recreate(self, pair: P) -> None:
        """Create a pair whose host end is gone. Raises SwarmError or OSError."""

    @abstractmethod
    def _container_end(self, pair: P) -> ContainerEnd:
        """Return the desired state of a pair's end in the container."""

    def _restore_host_ends(self) -> None:
        links = {link.name: link for link in self._rtnl.links()} if self._pairs else {}
        self._restore_ports((pair, links[name]) for name, pair in self._pairs.items() if name in links)
        missing = [pair for name, pair in self._pairs.items() if name not in links]
        if failures := [failure for pair in missing if (failure := self._try_recreate(pair))]:
            raise FailedPrecondition(failures[0], remedy="Restart the container, or remove it.")

    def _try_recreate(self, pair: P) -> str:
        """Return the reason for a failure, or "" on success."""
        try:
            self._recreate(pair)
        except (SwarmError, OSError) as error:
            if not has_net_admin(pair.namespace):
                return f"failed to recreate veth {pair.name} of container {pair.container_id}: {error}"
            # A container's changes to its own namespace must not raise a node condition.
            log.warning("failed to recreate a container's veth", container=pair.container_id, reason=str(error))
            self.discard(pair.name)
        else:
            self._container_ends.add(pair.name)
            log_restored([f"veth {pair.name}"], container=pair.container_id)
        return ""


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
        return [link for link, pin in self._pins.items() if not _is_intact(pin) and not self._repin(link, pin)]

    def _repin(self, link: str, pin: _Pin) -> bool:
        for process in processes_in(pin.inode):
            with (
                suppress(FileNotFoundError, ProcessLookupError),
                closing(namespaces.NamespaceHandle(process / "ns/net")) as handle,
            ):
                # The kernel reuses the inode number of a namespace that has ended, but then the pair has ended too.
                if self._rtnl.state(link) is not None:
                    handle.pin(pin.path)
                    log_restored([f"bind mount {pin.path}"], container=pin.container_id)
                    return True
        return False


def _is_intact(pin: _Pin) -> bool:
    try:
        return pin.path.stat().st_ino == pin.inode
    except FileNotFoundError:
        return False
