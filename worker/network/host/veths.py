"""Restore the veth pairs between the bridge and containers, and the bind mounts of the containers' namespaces.

bridge.py creates and removes them as containers start and end. Methods block: call them from one thread.
"""

from collections.abc import Collection
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.worker.network.container_ends import ContainerEnd, ContainerEnds, has_net_admin, processes_in
from pyswarm.worker.network.host.joining import Joining
from pyswarm.worker.network.host.links import Links, container_link_state
from pyswarm.worker.network.host.plan import BRIDGE, host_link
from pyswarm.worker.network.kernel import namespaces
from pyswarm.worker.network.periodic_repair import log_restored
from pyswarm.worker.network.rtnetlink import LINK_GROUPS, Route, Watch

log = get_logger(__name__)


class Veth(NamedTuple):
    """A container's veth pair, as it was created."""

    container_id: str
    namespace: Path
    address: str
    prefix_length: int
    gateway: str
    joining: Joining


class Veths:
    """Links are only read after the kernel has announced a change, so an idle container costs one `stat`."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._watch = Watch(LINK_GROUPS)
        self._container_ends = ContainerEnds(links.rtnl)
        self._needs_comparison = True
        # By the name of the host end:
        self._veths: dict[str, Veth] = {}
        self._namespace_inodes: dict[str, int] = {}
        self._network_gateways: dict[str, Collection[str]] = {}

    def add(self, veth: Veth) -> None:
        """Keep a pair intact from now on. Its namespace must be pinned."""
        name = host_link(veth.container_id)
        self._veths[name] = veth
        self._namespace_inodes[name] = veth.namespace.stat().st_ino
        self._container_ends.add(name)

    def discard(self, container_id: str) -> None:
        name = host_link(container_id)
        self._veths.pop(name, None)
        self._namespace_inodes.pop(name, None)
        self._container_ends.discard(name)

    def set_network_gateways(self, container_id: str, gateways: Collection[str]) -> None:
        """Set the gateways of this node's networks, which a standalone container reaches through the bridge."""
        if gateways:
            self._network_gateways[host_link(container_id)] = gateways
        else:
            self._network_gateways.pop(host_link(container_id), None)

    def restore(self) -> None:
        """Raises FailedPrecondition, after everything else was restored, if a pair cannot be recreated."""
        for name, veth in list(self._veths.items()):
            if not self._is_pinned(name):
                self._pin_again(name, veth)
        self._needs_comparison |= bool(self._watch.causes())
        try:
            if self._needs_comparison:
                self._restore_host_ends()
                self._needs_comparison = False
        finally:
            self._container_ends.restore(self._container_end)

    def close(self) -> None:
        self._watch.close()
        self._container_ends.close()

    def _is_pinned(self, name: str) -> bool:
        try:
            return self._veths[name].namespace.stat().st_ino == self._namespace_inodes[name]
        except FileNotFoundError:
            return False

    def _pin_again(self, name: str, veth: Veth) -> None:
        for process in processes_in(self._namespace_inodes[name]):
            with (
                suppress(FileNotFoundError, ProcessLookupError),
                closing(namespaces.NamespaceHandle(process / "ns/net")) as held,
            ):
                # The kernel reuses the inode number of a namespace that has ended, but then the pair has ended too.
                if self._links.rtnl.state(name) is not None:
                    held.pin(veth.namespace)
                    log_restored([f"bind mount {veth.namespace}"], container=veth.container_id)
                    return
        self.discard(veth.container_id)  # no process kept the namespace alive

    def _restore_host_ends(self) -> None:
        bridge = self._links.rtnl.existing_state(BRIDGE).ifindex
        present = {link.name: link for link in self._links.rtnl.links()} if self._veths else {}
        failures = []
        for name, veth in list(self._veths.items()):
            if name in present:
                log_restored(self._links.restore_port(present[name], bridge), container=veth.container_id)
            elif failure := self._recreate(name, veth):
                failures.append(failure)
        if failures:
            raise FailedPrecondition(failures[0], remedy="Restart the container, or remove it.")

    def _recreate(self, name: str, veth: Veth) -> str:
        """Return why it failed, or ""."""
        try:
            self._links.delete_inner_end(veth.namespace)
            self._links.create_veth(name, veth.namespace, veth.address, veth.prefix_length, veth.gateway, veth.joining)
        except OSError as error:
            if not has_net_admin(veth.namespace):
                return f"failed to recreate veth {name} of container {veth.container_id}: {error}"
            # What a container does in its own namespace must not become a condition of the node.
            log.warning("failed to recreate a container's veth", container=veth.container_id, reason=str(error))
            self.discard(veth.container_id)
        else:
            log_restored([f"veth {name}"], container=veth.container_id)
            self._container_ends.add(name)
        return ""

    def _container_end(self, name: str) -> ContainerEnd:
        veth = self._veths[name]
        state = container_link_state(veth.address, veth.prefix_length, veth.gateway, veth.joining)
        routes = (Route(each, 32, gateway=veth.gateway) for each in self._network_gateways.get(name, ()))
        state = state._replace(routes=(*state.routes, *routes))
        return ContainerEnd(veth.container_id, veth.namespace, veth.joining.link, state)
