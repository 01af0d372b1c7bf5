"""The WireGuard device between nodes: one peer for each node's key, which may use only that node's addresses.

The device is created from the host's namespace, where its UDP socket stays, and lives in the overlay namespace. The
overlay decides what is routed through it. Methods block briefly: call them from one thread, in the host's namespace.
"""

import base64
import errno
import socket
from collections.abc import Collection, Container, Iterable
from contextlib import closing
from pathlib import Path

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import LocalNodeInfo, Peer
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces, netlink, netlink_socket, rtnetlink
from pyswarm.worker.kernel.rtnetlink import NOT_FOUND, Link, Route, RtnetlinkSocket
from pyswarm.worker.network.datapath import keys
from pyswarm.worker.network.datapath import wireguard_messages as messages
from pyswarm.worker.network.model.tunnel_addressing import key_address, tunnel_address
from pyswarm.worker.network.model.views import Delta
from pyswarm.worker.network.model.wireguard_peers import WireGuardPeer, to_wireguard_peers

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
        private_key, source = self._key_and_source(place.number)
        with namespaces.within(namespace, RtnetlinkSocket) as rtnl:
            link = rtnl.link(DEVICE) or _create_device(rtnl, namespace)
            with closing(namespaces.within(namespace, ControlSocket)) as control:
                try:
                    handshaken = _follow_rotations(control, peers, place)
                    changed = control.converge(private_key, place.port + 1, _wireguard_peers(peers, place, handshaken))
                    if not link.is_up or link.mtu != mtu:
                        rtnl.execute([rtnetlink.set_link(DEVICE, up=True, mtu=mtu)])
                        changed.append(f"link {DEVICE}")
                except OSError as error:
                    if error.errno != errno.EADDRINUSE:
                        raise
                    raise _port_in_use(place.port + 1) from error
            _set_addresses(rtnl, link, destination=tunnel_address(place.number), source=source)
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

    def _key_and_source(self, number: int) -> tuple[bytes, str]:
        """Return the private key in use, and the source address that peers accept with it."""
        if rotated := keys.path_keys(self._paths).rotated:
            return rotated, key_address(number, base64.b64decode(keys.public_key(rotated)))
        return keys.private_key(self._paths), tunnel_address(number)


class ControlSocket:
    """A generic netlink socket for one device, in the namespace of the thread that created it."""

    def __init__(self, device: str = DEVICE) -> None:
        self._device = device
        self._socket = netlink_socket.new_socket(_GENERIC_NETLINK)
        self._family = 0

    def converge(self, private_key: bytes, port: int, wg_peers: dict[bytes, WireGuardPeer]) -> list[str]:
        """Change what differs, and return what that was. Sessions with unchanged peers continue. Raises OSError."""
        current = self.read()
        changed = []
        if (current.public_key, current.port) != (keys.public_key(private_key), port):
            self.request(messages.set_device(self._device, private_key=private_key, port=port))
            changed.append(f"{self._device} key and port")
        if current.wg_peers != wg_peers:
            self.change(current.wg_peers, wg_peers)
            changed.append(f"{self._device} peers")
        return changed

    def read(self) -> messages.WireGuardDevice:
        return messages.decode_device(self.request(messages.get_device(self._device), netlink.DUMP))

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


def _follow_rotations(control: ControlSocket, peers: Iterable[Peer], place: LocalNodeInfo) -> Container[bytes]:
    """Send to the next key of each peer that has begun to use it. Return the keys that have completed a handshake.

    This needs no manager. Until then the session with the peer's former key still carries this node's packets.
    """
    if not (rotating := [peer for peer in peers if peer.next_key]):
        return ()
    device = control.read()
    desired = _wireguard_peers(rotating, place, device.handshaken)
    control.change({key: device.wg_peers[key] for key in desired if key in device.wg_peers}, desired)
    return device.handshaken


def _wireguard_peers(
    peers: Iterable[Peer | None], place: LocalNodeInfo, handshaken: Container[bytes] = ()
) -> dict[bytes, WireGuardPeer]:
    others = (peer for peer in peers if peer and peer.number != place.number)
    return {entry.key: entry for peer in others for entry in to_wireguard_peers(peer, place.port + 1, handshaken)}


def _create_device(rtnl: RtnetlinkSocket, namespace: Path) -> Link:
    with RtnetlinkSocket() as host, namespace.open("rb") as file:
        try:
            host.execute([rtnetlink.new_link(DEVICE, "wireguard", namespace=file.fileno())])
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            raise FailedPrecondition(
                "this node's kernel has no WireGuard, which encrypted paths require",
                remedy="Load it with `modprobe wireguard`, or boot a kernel that has it.",
            ) from error
    return rtnl.existing_link(DEVICE)


def _set_addresses(rtnl: RtnetlinkSocket, link: Link, *, destination: str, source: str) -> None:
    """Make these the device's only IPv4 addresses, and route all tunnel addresses from `source`."""
    existing = {entry.address: entry for entry in rtnl.addresses(family=socket.AF_INET, link=link.ifindex)}
    desired = {destination, source}
    route = Route(tunnel_address(0), _TUNNEL_ADDRESS_PREFIX_LENGTH, link.ifindex, source=source)
    rtnl.execute(
        [
            *(rtnetlink.new_address(link.ifindex, address, 32) for address in sorted(desired - existing.keys())),
            rtnetlink.put_route(route),  # a no-op for the kernel if the route exists
            *(rtnetlink.del_address(*existing[address]) for address in existing.keys() - desired),
        ]
    )


def _port_in_use(port: int) -> FailedPrecondition:
    return FailedPrecondition(
        f"udp {port}, the port for encrypted traffic between nodes, is already in use on this node",
        remedy=f"Stop the process (`ss -ulpn sport = {port}`), or use another `--data-path-port`.",
    )
