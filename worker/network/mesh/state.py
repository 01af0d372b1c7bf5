"""The mesh state computed from its view: reachable peers, which ports go to which nodes, and stale flows (pure).

Task counts for other nodes come from the managers. A local task is counted while its ports are open. A port that this
node serves itself is forwarded only to peers that are known to be reachable, so that a firewall that blocks the tunnel
cannot break connections that could be served locally. A peer that is known to be unreachable is skipped for every port
that another node serves. The ports of a local proxy are not forwarded at all. A node that uses Docker Engine is not a
peer, but its shares follow the same rules.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import NamedTuple

from pyswarm.proto.model.network_views import LocalNodeInfo, Peer, Share
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.worker.network.host.path_addresses import NUMBER_MAX
from pyswarm.worker.network.host.plan import FAMILIES, IPV4
from pyswarm.worker.network.host.ports import Port, is_valid_protocol
from pyswarm.worker.network.mesh.engine_ports import EnginePort, engine_port_of
from pyswarm.worker.network.mesh.merged_shares import MergedShares
from pyswarm.worker.network.mesh.slots import Slots
from pyswarm.worker.network.model.peer_paths import PathState, PathStates
from pyswarm.worker.network.model.tunnel_addressing import tunnel_overhead_bytes
from pyswarm.worker.network.model.updates import Changeover
from pyswarm.worker.network.model.views import Delta, Views

_DEFAULT_MTU = 1500
_NAMED_PORTS_MAX = 8


class MeshDiff(NamedTuple):
    """What an update changed. `withdrawn`: ports that a node no longer has a task for; `lost`: nodes that are gone."""

    peers: list[Delta[Peer]]
    withdrawn: set[Port]
    lost: set[int]
    newly_remote: set[Port]
    """Ports that no other node had a task for."""


class MeshState:
    """Starts empty, and is updated incrementally in time proportional to the size of each change."""

    def __init__(
        self,
        place: LocalNodeInfo,
        data_path: DataPath,
        *,
        can_ipv6: bool,
        publishes_ipv6: bool = False,
        changeover: Changeover | None = None,
    ) -> None:
        self.place = place
        self.paths = PathStates(Views(place, changeover=changeover), data_path)
        self.slots = Slots(place.number)
        self.peers: dict[int, Peer] = {}
        """The peers that the tunnel can reach."""
        self.engine_ports: set[EnginePort] = set()
        """Empty unless this node is an entry node."""
        self._data_path = data_path
        self._families = FAMILIES if can_ipv6 else (IPV4,)
        self._publishes_ipv6 = publishes_ipv6
        self._other_family_peers: dict[int, Peer] = {}
        self._shares: dict[int, dict[tuple[str, int], Share]] = {}
        self._merged_shares = MergedShares()
        self._mtus: Counter[int] = Counter()
        self._ipv6_shares = 0
        self._host_ports: frozenset[Port] = frozenset()
        self._reached: frozenset[int] | None = None
        """The peers that have answered through the tunnel; None if they are not probed."""
        self._holders: dict[tuple[str, int], set[int]] = {}
        """The nodes with a share, keyed by protocol and port."""
        self._unreachable: frozenset[int] = frozenset()
        self._proxy_ports: frozenset[Port] = frozenset()
        self._reachable_holders: dict[Port, set[int]] = {}
        """The other nodes that have tasks for a port and are not unreachable; never an empty set."""

    @property
    def has_ipv6(self) -> bool:
        """Whether any port is published for IPv6."""
        return self._ipv6_shares > 0 and len(self._families) > 1

    @property
    def mtu(self) -> int:
        """The longest packet that no plain path fragments, since replies to all entry nodes share one route."""
        return self._smallest_uplink_mtu() - tunnel_overhead_bytes(self._data_path.address)

    @property
    def tcp_mtu(self) -> int:
        """The longest packet of a new TCP connection. Longer ones cross WireGuard in fragments.

        The device keeps `mtu`, because a client that is already connected may never get an ICMP error.
        """
        overhead = tunnel_overhead_bytes(self._data_path.address, is_encrypted=self.paths.uses_wireguard)
        return self._smallest_uplink_mtu() - overhead

    def has_moved(self, shares: Iterable[Delta[Share]]) -> bool:
        """Whether these changes alter the address of a node that may have slots. `apply` cannot handle that."""
        addresses = self.slots.engine_addresses
        return any(
            new is not None
            and new.node_number in self._shares
            and addresses.get(new.node_number, "") != new.engine_address
            for _, new in shares
        )

    def apply(self, shares: Iterable[Delta[Share]], peers: Iterable[Delta[Peer]]) -> MeshDiff:
        diff = _empty_diff()
        for old, new in self._merged_shares.apply(shares):
            share = new or old
            assert share is not None, "a delta has an old or a new value"
            self._ipv6_shares += self._is_open_for_ipv6(new) - self._is_open_for_ipv6(old)
            self._record_share(share, is_removed=new is None)
            self._record_engine_port(old, new)
            self._update_slots(share.protocol, share.port, share.node_number, diff)
        for before, after in peers:
            peer = after or before
            assert peer is not None, "a delta has an old or a new value"
            if peer.number != self.place.number:
                self._apply_peer(peer.number, after, diff)
        return diff

    def set_local_tasks(self, port: Port, tasks: int) -> None:
        """Record how many tasks have a port open on this node."""
        if port.family not in self._families:
            return
        previous = self.slots.tasks(port, self.place.number)
        self.slots.put(port, self.place.number, tasks)
        if bool(previous) != bool(tasks):
            holders = self._holders.get((port.protocol, port.number), ())
            for node in sorted(node for node in holders if self._prefers_local_tasks(port, node)):
                self._update_slots(port.protocol, port.number, node, _empty_diff())

    def set_proxy_ports(self, ports: frozenset[Port]) -> None:
        """Keep new connections to these ports on this node while it has a task for them.

        A request that went to another node's proxy could wait for a dead node twice: there, and behind that proxy.
        """
        before, self._proxy_ports = self._proxy_ports, ports
        for protocol, number in sorted({(port.protocol, port.number) for port in before ^ ports}):
            for node in sorted(self._holders.get((protocol, number), ())):
                self._update_slots(protocol, number, node, _empty_diff())

    def set_reached(self, reached: frozenset[int]) -> None:
        """Record which peers answer through the tunnel. This affects only new connections."""
        before, self._reached = self._reached, reached
        for node in sorted(self._shares if before is None else before ^ reached):
            for protocol, port in self._shares.get(node, ()):
                self._update_slots(protocol, port, node, _empty_diff())

    def set_unreachable(self, nodes: frozenset[int]) -> set[Port]:
        """Skip these peers where possible. Return the ports whose flows may have to move (`is_stale`)."""
        before, self._unreachable = self._unreachable, nodes
        keys = sorted((key, node) for node in before ^ nodes for key in self._shares.get(node, ()))
        for (protocol, port), node in keys:
            self._update_slots(protocol, port, node, _empty_diff())
        return {Port(family, *key) for key, _ in keys for family in self._families}

    def exclude(self, listening_ports: Collection[tuple[str, int]]) -> set[Port]:
        """Leave exactly these ports to the host's processes; return those for which that changed."""
        ports = {Port(family, *key) for key in listening_ports for family in self._families}
        ports.update([port for port in self.slots.loopback_ports() if port.unbound in ports])
        self._host_ports = frozenset(filter(self._is_served_elsewhere, ports))
        return self.slots.exclude(self._host_ports)

    def is_stale(self, port: Port, node: int, *, is_connected: bool) -> bool:
        """Whether a flow forwarded to a node must be load-balanced again. A connection stays while the node is up."""
        if self.slots.is_balanced(port) and self.slots.tasks(port, node):
            return False
        if node not in self._unreachable and self._is_skipped(port, node) and self._tasks_of(port, node):
            return False
        peer = self.peers.get(node)
        return not is_connected or peer is None or peer.is_down

    def is_stale_on_engine(self, port: Port, address: str) -> bool:
        """Whether an unanswered connection to a node that uses Docker Engine must be load-balanced again."""
        holders = self._holders.get((port.protocol, port.number), ())
        nodes = (node for node in holders if self.slots.engine_addresses.get(node) == address)
        return not (self.slots.is_balanced(port) and any(self.slots.tasks(port, node) for node in nodes))

    def problems(self) -> tuple[NetworkTrouble, ...]:
        """Return the problems that prevent this node from answering for other nodes."""
        problems = []
        if in_use := sorted({(port.number, port.unbound.protocol) for port in self._host_ports}):
            names = ", ".join(f"{number}/{protocol}" for number, protocol in in_use[:_NAMED_PORTS_MAX])
            names += f" and {len(in_use) - _NAMED_PORTS_MAX} more" if len(in_use) > _NAMED_PORTS_MAX else ""
            message = f"the routing mesh skips port {names} on this node: a host process is listening on it"
            remedy = f"Stop the process (`ss -tulpn sport = {in_use[0][0]}` names it), or publish another port."
            problems.append(NetworkTrouble(message, remedy))
        if other_family := [peer for number, peer in self._other_family_peers.items() if number in self._shares]:
            message = (
                f"the routing mesh cannot forward connections to {other_family[0].hostname}: its data path address is "
                f"{other_family[0].address or 'unknown'}, and this node's is {self._data_path.address}"
            )
            problems.append(NetworkTrouble(message, "Give all nodes a --data-path-addr of the same IP version."))
        return tuple(problems)

    def _smallest_uplink_mtu(self) -> int:
        peer_mtus = (mtu for mtu, peers in self._mtus.items() if mtu and peers)
        return min(self._data_path.mtu or _DEFAULT_MTU, *peer_mtus, 1 << 16)

    def _record_share(self, share: Share, *, is_removed: bool) -> None:
        node_shares = self._shares.setdefault(share.node_number, {})
        node_shares[share.protocol, share.port] = share
        holders = self._holders.setdefault((share.protocol, share.port), set())
        holders.add(share.node_number)
        if is_removed:
            del node_shares[share.protocol, share.port]
            holders.remove(share.node_number)
        if not holders:
            del self._holders[share.protocol, share.port]
        if not node_shares:
            del self._shares[share.node_number]

    def _record_engine_port(self, old: Share | None, new: Share | None) -> None:
        if (removed := engine_port_of(old, self._data_path.address)) is not None:
            self.engine_ports.discard(removed)
        if (added := engine_port_of(new, self._data_path.address)) is not None and self.place.is_entry:
            self.engine_ports.add(added)
        if new is not None and new.engine_address:
            self.slots.engine_addresses[new.node_number] = new.engine_address
        elif new is not None:
            self.slots.engine_addresses.pop(new.node_number, None)

    def _apply_peer(self, number: int, received: Peer | None, diff: MeshDiff) -> None:
        old, new = self.peers.pop(number, None), None
        self._other_family_peers.pop(number, None)
        if received is not None and number <= NUMBER_MAX and self.paths.of(received) is not PathState.CLOSED:
            if received.address and (":" in received.address) == (":" in self._data_path.address):
                new = self.peers[number] = received
                self._mtus[received.mtu] += 1
            else:
                self._other_family_peers[number] = received
        if old is not None:
            self._mtus[old.mtu] -= 1
            if new is None or (new.is_down and not old.is_down):
                diff.lost.add(number)
        if old != new:
            diff.peers.append(Delta(old, new))
        if (old is None) != (new is None):
            for protocol, port in self._shares.get(number, ()):
                self._update_slots(protocol, port, number, diff)

    def _update_slots(self, protocol: str, number: int, node: int, diff: MeshDiff) -> None:
        """Update another node's slots for a port."""
        if not self.place.is_entry or node == self.place.number or not is_valid_protocol(protocol):
            return
        for family in self._families:
            port = Port(family, protocol, number)
            had_reachable = port in self._reachable_holders
            self._count_reachable(port, node)
            self._put_slots(port, node, diff)
            if had_reachable != (port in self._reachable_holders):
                for other in sorted(self._unreachable & self._holders.get((protocol, number), set())):
                    self._put_slots(port, other, diff)

    def _count_reachable(self, port: Port, node: int) -> None:
        holders = self._reachable_holders.setdefault(port, set())
        if node not in self._unreachable and self._tasks_of(port, node):
            holders.add(node)
        else:
            holders.discard(node)
        if not holders:
            del self._reachable_holders[port]

    def _put_slots(self, port: Port, node: int, diff: MeshDiff) -> None:
        tasks = self._tasks_of(port, node)
        if self._is_skipped(port, node):
            if not tasks:
                diff.withdrawn.add(port)  # it may have received connections before it was skipped
            tasks = 0
        if tasks == self.slots.tasks(port, node):
            return
        if not tasks:
            diff.withdrawn.add(port)
        elif not self.slots.has_others(port):
            diff.newly_remote.add(port)
        self.slots.put(port, node, tasks)

    def _tasks_of(self, port: Port, node: int) -> int:
        """Return how many tasks another node has for a port, if connections can be forwarded there."""
        share = self._shares.get(node, {}).get((port.protocol, port.number))
        if share is None:
            return 0
        if share.engine_address:
            is_usable = port.family == IPV4 and (node, share.engine_address, port.number) in self.engine_ports
        else:
            has_ipv6 = self._is_open_for_ipv6(share) and not port.loopback_address
            is_usable = node in self.peers and (port.family == IPV4 or has_ipv6)
        return share.tasks if is_usable else 0

    def _is_open_for_ipv6(self, share: Share | None) -> bool:
        return share is not None and (share.has_ipv6 or (share.accepts_ipv6 and self._publishes_ipv6))

    def _is_skipped(self, port: Port, node: int) -> bool:
        if node in self._unreachable and port in self._reachable_holders:
            return True
        return self._prefers_local_tasks(port, node) and self.slots.tasks(port, self.place.number) > 0

    def _prefers_local_tasks(self, port: Port, node: int) -> bool:
        return port in self._proxy_ports or self._is_unverified(node)

    def _is_served_elsewhere(self, port: Port) -> bool:
        """Skipped nodes count too, because they get their slots back as soon as the last local task closes the port."""
        return self.slots.has_others(port) or port in self._reachable_holders

    def _is_unverified(self, node: int) -> bool:
        return node in self._unreachable or (self._reached is not None and node not in self._reached)


def _empty_diff() -> MeshDiff:
    return MeshDiff([], set(), set(), set())
