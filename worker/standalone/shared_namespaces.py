"""Keep the network namespace of a stopped container while others share it (`--network container:NAME`).

A process cannot be moved into another namespace. So the owner's next run reuses its old namespace, which reconnects
the containers that are still in it. In the meantime the namespace is pinned at a second path, which survives worker
restarts.
"""

import asyncio
import errno
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import list_matching
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.confinement import OF_CONTAINER
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.nft import run_once
from pyswarm.worker.standalone.networks.provider import NetworkProvider

log = get_logger(__name__)

_DEFAULT_RULE_PRIORITIES = (0, 32766, 32767)


class SharedNamespaces:
    """Its methods do no I/O for containers that share nothing. They require the lock of the container concerned."""

    def __init__(self, paths: NodePaths, provider: NetworkProvider) -> None:
        self._directory = paths.run / "shared-netns"
        self._provider = provider
        self._retained = {path.name for path in list_matching(self._directory, "*")}

    async def keep_if_shared(self, owner_id: str) -> None:
        """Call before a container leaves its networks."""
        if not self._is_shared(owner_id):
            return
        async with self._provider.locked() as network:
            if self._is_shared(owner_id):
                self._retained.add(owner_id)
                await asyncio.to_thread(_pin_copy, network.host.namespace_of(owner_id), self._directory / owner_id)

    @asynccontextmanager
    async def reused(self, owner_id: str) -> AsyncIterator[None]:
        """Within this context, a container that joins its networks reuses its kept namespace, if it has one."""
        if owner_id not in self._retained:
            yield
            return
        async with self._provider.locked() as network:
            pinned = network.host.namespace_of(owner_id)
            if self._is_shared(owner_id):
                await asyncio.to_thread(_reuse, self._directory / owner_id, pinned)
        try:
            yield
        except BaseException:
            if owner_id not in network.standalone.by_id:
                namespaces.remove(pinned)
            raise

    def release_unused(self) -> None:
        """Unpin the namespaces that no running container shares. Call after a container has left its networks."""
        for owner_id in [id for id in self._retained if self._provider.knows_all_sandboxes and not self._is_shared(id)]:
            namespaces.remove(self._directory / owner_id)
            self._retained.remove(owner_id)

    def _is_shared(self, owner_id: str) -> bool:
        network, mode = self._provider.current, OF_CONTAINER + owner_id
        return network is not None and any(
            sandbox.network_mode == mode for sandbox in network.standalone.by_id.values()
        )


def _pin_copy(source: Path, target: Path) -> bool:
    """Pin the namespace at `source` at `target` too. Return False if there is none, as for the host's network."""
    if not namespaces.is_pinned(source):
        return False
    with closing(namespaces.NamespaceHandle(source)) as namespace:
        namespaces.remove(target)
        namespace.pin(target)
    return True


def _reuse(retained: Path, pinned: Path) -> None:
    if namespaces.is_pinned(retained):
        namespaces.within(retained, _clear_previous_run)
        _pin_copy(retained, pinned)


def _clear_previous_run() -> None:
    """Delete the links and routing rules of the calling thread's namespace, which would conflict with the next run.

    The container's own firewall rules stay: a VPN's rules keep the other containers from bypassing its tunnel until
    the tunnel is up again.
    """
    # Fallback tunnel devices such as tunl0 and physical devices cannot be deleted.
    accepted = (*rtnetlink.NOT_FOUND, errno.EOPNOTSUPP)
    with rtnetlink.RtnetlinkSocket() as rtnl:
        links = [link for link in rtnl.links() if link.ifindex != rtnetlink.LOOPBACK_INDEX]
        rtnl.execute([rtnetlink.del_link(link.name) for link in links], accept=accepted)
        for family in (socket.AF_INET, socket.AF_INET6):
            rules = [rule for rule in rtnl.rules(family) if rule.priority not in _DEFAULT_RULE_PRIORITIES]
            rtnl.execute([rtnetlink.del_rule(rule) for rule in rules], accept=accepted)
    try:
        run_once("add table ip pyswarm_own_name\ndelete table ip pyswarm_own_name\n")
    except SwarmError as error:
        log.warning("failed to remove the port redirection of a container's previous run", reason=error.message)
