"""Track the private ports that this node serves or forwards, and the nodes that may connect to them (pure).

A port is private as soon as one local task or one share of the mesh says so. rules.py enforces the result.
"""

from collections import Counter
from collections.abc import Iterable
from ipaddress import ip_address
from typing import NamedTuple

from pyswarm.proto.model.network_views import Share
from pyswarm.proto.model.spec import is_private_protocol, split_bound_protocol
from pyswarm.worker.network.host.ports import is_valid_protocol
from pyswarm.worker.network.model.container_links import Ports
from pyswarm.worker.network.model.views import Changes, Views

PortKey = tuple[str, int]
"""The protocol and the published number."""


class PrivateAccess(NamedTuple):
    """The private ports, and the nodes' addresses, which are admitted although they may be public."""

    ports: frozenset[PortKey] = frozenset()
    node_addresses: frozenset[str] = frozenset()


class PrivatePorts:
    def __init__(self) -> None:
        self._of_tasks: dict[str, frozenset[PortKey]] = {}
        self._of_shares: Counter[PortKey] = Counter()
        self._views = Views()

    def access(self) -> PrivateAccess:
        ports = frozenset(self._of_shares).union(*self._of_tasks.values())
        if not ports:
            return PrivateAccess()
        addresses = (peer.address for peer in self._views.peers.values() if peer.address)
        return PrivateAccess(ports, frozenset(str(ip_address(address)) for address in addresses))

    def set_task(self, task_id: str, ports: Ports) -> bool:
        """Record a task's open ports, and return whether `access` may have changed."""
        previous = self._of_tasks.pop(task_id, frozenset())
        current = frozenset(_private_keys((protocol, number) for protocol, number, _ in ports))
        if current:
            self._of_tasks[task_id] = current
        return current != previous

    def converge(self, views: Views) -> None:
        self._views = views
        self._of_shares = _count_private(views.mesh.shares.values())

    def follow(self, views: Views, changes: Changes) -> bool:
        """Apply `changes`, which led to `views`, and return whether `access` may have changed."""
        self._views = views
        added = _count_private(new for old, new in changes.shares if new is not None and old is None)
        removed = _count_private(old for old, new in changes.shares if old is not None and new is None)
        if added or removed:
            self._of_shares = self._of_shares + added - removed
            return True
        return bool(changes.peers and (self._of_shares or self._of_tasks))


def _count_private(shares: Iterable[Share]) -> Counter[PortKey]:
    return Counter(_private_keys((share.protocol, share.port) for share in shares))


def _private_keys(ports: Iterable[tuple[str, int]]) -> list[PortKey]:
    private = (port for port in ports if is_private_protocol(port[0]) and is_valid_protocol(port[0]))
    return [(split_bound_protocol(protocol)[0], number) for protocol, number in private]
