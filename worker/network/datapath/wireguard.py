"""The WireGuard device between nodes: one peer for each node, whose only allowed IP is its tunnel address.

The device is created from the host's namespace, where its UDP socket stays, and lives in the overlay namespace. The
overlay decides what is routed through it. Methods block briefly: call them from one thread, in the host's namespace.
"""

import errno
from collections.abc import Collection, Iterable
from contextlib import closing
from pathlib import Path

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import LocalNodeInfo, Peer
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces, netlink, netlink_socket, rtnetlink
from pyswarm.worker.kernel.rtnetlink import NOT_FOUND, Link, Route, RtnetlinkSocket
from pyswarm.worker.network.datapath import keys
from pyswarm.worker.network.datapath import wireguard_messages as messages
from pyswarm.worker.network.model.tunnel_addressing import tunnel_address
from pyswarm.worker.network.model.views import Delta
from pyswarm.worker.network.model.wireguard_peers import WireGuardPeer, to_wireguard_peer

DEVICE = "pswwg"

_TUNNEL_ADDRESS_PREFIX_LENGTH = 8
_GENERIC_NETLINK = 16


class WireGuard:
    """Holds no socket between calls: one in the overlay namespace would keep that namespace alive."""

    def __init__(self, paths: NodePaths) -> None:
        self._paths = paths
        self._target: tuple[Path, LocalNodeInfo] | None = None

    def converge(self, *, namespace: Path, place: LocalNodeInfo, peers: Collection[Peer], mtu: int) -> list[str]:
        """Ensure that the device is up in `namespace` with these peers. `mtu` applies to the inner packets.

        Returns what was changed. Raises FailedPrecondition if the kernel has no WireGuard or the port is in use.
        """
        private_key = keys.private_key(self._paths)
        with namespaces.within(namespace, RtnetlinkSocket) as rtnl:
            link = rtnl.link(DEVICE) or _create_device(rtnl, namespace)
            with closing(namespaces.within(namespace, ControlSocket)) as control:
                try:
                    changed = control.converge(private_key, place.port + 1, _wireguard_peers(peers, place))
                    if not link.is_up or link.mtu != mtu:
                        rtnl.execute([rtnetlink.set_link(DEVICE, up=True, mtu=mtu)])
                        changed.append(f"link {DEVICE}")
                except OSError as error:
                    if error.errno != errno.EADDRINUSE:
                        raise
                    raise _port_in_use(place.port + 1) from error
            _set_address(rtnl, link, tunnel_address(place.number))
        self._target = namespace, place
        return changed

    def follow(self, deltas: Iterable[Delta[Peer]]) -> None:
        """Apply added, removed and changed peers. Call `converge` first."""
        assert self._target is not None, "converge() must be called first"
        namespace, place = self._target
        deltas = list(deltas)
        previous = _wireguard_peers((delta.old for delta in deltas), place)
        desired = _wireguard_peers((delta.new for delta in deltas), place)
        if previous != desired:
            with closing(namespaces.within(namespace, ControlSocket)) as control:
                control.change(previous, desired)

    def remove(self, namespace: Path) -> None:
        """Remove the device and its UDP socket, if it exists."""
        self._target = None
        if namespaces.is_pinned(namespace):
            with namespaces.within(namespace, RtnetlinkSocket) as rtnl:
                rtnl.execute([rtnetlink.del_link(DEVICE)], accept=NOT_FOUND)

    def close(self) -> None:
        """Stop following changes. The device stays."""
        self._target = None


class ControlSocket:
    """A generic netlink socket for one device, in the namespace of the thread that created it."""

    def __init__(self, device: str = DEVICE) -> None:
        self._device = device
        self._socket = netlink_socket.new_socket(_GENERIC_NETLINK)
        self._family = 0

    def converge(self, private_key: bytes, port: int, wg_peers: dict[bytes, WireGuardPeer]) -> list[str]:
        """Change what differs, and return what that was. Sessions with unchanged peers continue. Raises OSError."""
        current = messages.decode_device(self.request(messages.get_device(self._device), netlink.DUMP))
        changed = []
        if (current.public_key, current.port) != (keys.public_key(private_key), port):
            self.request(messages.set_device(self._device, private_key=private_key, port=port))
            changed.append(f"{self._device} key and port")
        if current.wg_peers != wg_peers:
            self.change(current.wg_peers, wg_peers)
            changed.append(f"{self._device} peers")
        return changed

    def change(self, previous: dict[bytes, WireGuardPeer], desired: dict[bytes, WireGuardPeer]) -> None:
        put = [wg_peer for key, wg_peer in desired.items() if previous.get(key) != wg_peer]
        for body in messages.set_peers(self._device, put=put, removed=sorted(previous.keys() - desired.keys())):
            self.request(body)

    def request(self, body: bytes, flags: int = netlink.ACK) -> list[bytes]:
        """Return the responses. Raises OSError."""
        if not self._family:
            (response,) = self._exchange(messages.CONTROLLER, netlink.ACK, messages.get_family())
            self._family = messages.decode_family(response)
        return self._exchange(self._family, flags, body)

    def close(self) -> None:
        self._socket.close()

    def _exchange(self, family: int, flags: int, body: bytes) -> list[bytes]:
        request = netlink.message(family, netlink.REQUEST | flags, 1, body)
        return list(netlink_socket.dump(self._socket, request, action="read or configure the WireGuard device"))


def _wireguard_peers(peers: Iterable[Peer | None], place: LocalNodeInfo) -> dict[bytes, WireGuardPeer]:
    candidates = (to_wireguard_peer(peer, place.port + 1) for peer in peers if peer and peer.number != place.number)
    return {wg_peer.key: wg_peer for wg_peer in candidates if wg_peer is not None}


def _create_device(rtnl: RtnetlinkSocket, namespace: Path) -> Link:
    with RtnetlinkSocket() as host, namespace.open("rb") as file:
        try:
            host.execute([rtnetlink.new_link(DEVICE, "wireguard", namespace=file.fileno())])
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            raise FailedPrecondition(
                "this node's kernel has no WireGuard, which encrypted networks require",
                remedy="Load it with `modprobe wireguard`, or boot a kernel that has it.",
            ) from error
    return rtnl.existing_link(DEVICE)


def _set_address(rtnl: RtnetlinkSocket, link: Link, address: str) -> None:
    """Make this the device's only IPv4 address, and add the route to all tunnel addresses."""
    existing = [entry for entry in rtnl.addresses() if entry.link == link.ifindex and ":" not in entry.address]
    requests = [rtnetlink.del_address(*entry) for entry in existing if entry.address != address]
    if len(requests) == len(existing):
        requests.append(rtnetlink.new_address(link.ifindex, address, 32))
    # Adding an existing route is a no-op for the kernel.
    rtnl.execute(
        [*requests, rtnetlink.put_route(Route(tunnel_address(0), _TUNNEL_ADDRESS_PREFIX_LENGTH, link.ifindex))]
    )


def _port_in_use(port: int) -> FailedPrecondition:
    return FailedPrecondition(
        f"udp {port}, the port for encrypted networks, is already in use on this node",
        remedy=f"Stop the process (`ss -ulpn sport = {port}`), or use another `--data-path-port`.",
    )
