"""A VXLAN device without learning: it has a permanent neighbour and an FDB entry for each peer.

A packet for a peer is routed through the peer's tunnel address, as a gateway on this link. The caller manages routes,
addresses and rules. Methods block briefly: call them from one worker thread.
"""

import errno
import os
from collections.abc import Callable, Collection, Iterable
from contextlib import ExitStack
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.kernel import rtnetlink
from pyswarm.worker.kernel.rtnetlink import NOT_FOUND, FdbEntry, Link, Neighbour, Request, RtnetlinkSocket, Vxlan
from pyswarm.worker.network.model.tunnel_addressing import tunnel_address, tunnel_hardware_address
from pyswarm.worker.network.model.views import Delta

_TUNNEL_ADDRESS6_BASE = int(IPv6Address("fe80::f000:0"))

ANY_ADDRESS = "0.0.0.0"
"""As a tunnel's own address, it lets the route choose the source. As a peer's, the peer is a neighbour, but the tunnel
drops the frames for it.
"""

_Entries = set[Neighbour | FdbEntry]


class TunnelEnd(NamedTuple):
    """This node's end of a tunnel: its number, its data address, the UDP port, and the inner MTU.

    `has_ipv6`: the tunnel also carries IPv6, so each peer is an IPv6 neighbour too, at `tunnel_address6`.
    `loops_back`: a frame that is sent to the device's own hardware address arrives on the device.
    """

    number: int
    address: str
    port: int
    mtu: int
    has_ipv6: bool = False
    loops_back: bool = False


def tunnel_address6(node_number: int) -> str:
    """Return the gateway of IPv6 routes to a node: the kernel does not accept an IPv4 gateway for them."""
    return str(IPv6Address(_TUNNEL_ADDRESS6_BASE + node_number))


def can_reach(own_address: str, peer: Peer) -> bool:
    """Whether a tunnel can reach a peer: it runs over either IPv4 or IPv6, never both."""
    return bool(peer.address) and (":" in peer.address) == (":" in own_address)


def inside_wireguard(peer: Peer) -> Peer:
    """Return a peer with the address that it has for a tunnel inside WireGuard."""
    return replace(peer, address=tunnel_address(peer.number))


class Tunnel:
    """The device `name` in the namespace of `rtnl`; the caller owns the sockets.

    `created_in` is a netlink socket in the namespace for the UDP socket, and the path of the device's namespace.
    """

    def __init__(
        self, name: str, vni: int, rtnl: RtnetlinkSocket, *, created_in: tuple[RtnetlinkSocket, Path] | None = None
    ) -> None:
        self.name = name
        self.index = 0
        """The device's index since the last `converge`, or 0. Recreating the device drops its routes and addresses."""
        self._vni = vni
        self._rtnl = rtnl
        self._created_in = created_in
        self._end: TunnelEnd | None = None

    def converge(
        self, end: TunnelEnd, peers: Collection[Peer], *, set_sysctls: Callable[[], object] | None = None
    ) -> list[str]:
        """Ensure that the device is up with these peers. It is recreated only for another port, address or number.

        Returns what it changed. Raises FailedPrecondition when the kernel has no VXLAN or another program has the port.
        `set_sysctls` runs before the peers are added, since a device with IPv6 disabled refuses IPv6 neighbours.
        """
        link = self._ensure_device(end)
        changed = []
        if not link.is_up or link.mtu != end.mtu:
            self._set_up(end)
            changed.append(f"link {self.name}")
        # The uplink already did GRO before decapsulation; doing it again would only add a queue.
        self._rtnl.disable_gro(self.name)
        self.index, self._end = link.ifindex, end
        if set_sysctls is not None:
            set_sysctls()
        previous, desired = self._existing_and_desired(peers)
        self._change(previous, desired)
        return changed + self._describe(previous ^ desired)

    def differing_entries(self, peers: Collection[Peer]) -> list[str]:
        """Describe the neighbour and FDB entries that `converge` would change."""
        previous, desired = self._existing_and_desired(peers)
        return self._describe(previous ^ desired)

    def follow(self, deltas: Iterable[Delta[Peer]]) -> None:
        """Apply added, removed and readdressed peers. Call `converge` first."""
        previous: set[Neighbour | FdbEntry] = set()
        desired: set[Neighbour | FdbEntry] = set()
        for old, new in deltas:
            previous.update(self._entries(old))
            desired.update(self._entries(new))
        self._change(previous, desired)

    def remove(self) -> None:
        """Remove the device with its UDP socket and its routes, if it exists."""
        self._rtnl.execute([rtnetlink.del_link(self.name)], accept=NOT_FOUND)
        self.index, self._end = 0, None

    def _ensure_device(self, end: TunnelEnd) -> Link:
        vxlan = Vxlan(self._vni, end.port, "" if end.address == ANY_ADDRESS else str(ip_address(end.address)))
        hardware_address = tunnel_hardware_address(end.number)
        link = self._rtnl.link(self.name)
        is_bound = link is not None and link.vxlan is not None and link.vxlan.local
        if previous_release.AGENTS_BIND_ENCRYPTED_TUNNEL and is_bound and not vxlan.local:
            self._rtnl.execute([rtnetlink.unbind_vxlan(self.name)])  # a new device would reset connections
            link = self._rtnl.link(self.name)
        if link is not None and (link.vxlan, link.hardware_address, link.master) == (vxlan, hardware_address, 0):
            return link
        self.remove()
        with ExitStack() as stack:
            rtnl, namespace = self._rtnl, None
            if self._created_in is not None:
                rtnl, namespace = self._created_in[0], os.open(self._created_in[1], os.O_RDONLY | os.O_CLOEXEC)
                stack.callback(os.close, namespace)
            try:
                rtnl.execute([rtnetlink.new_vxlan(self.name, hardware_address, vxlan, namespace=namespace)])
            except OSError as error:
                if error.errno != errno.EOPNOTSUPP:
                    raise
                raise FailedPrecondition(
                    "this node's kernel has no VXLAN, which traffic between nodes requires",
                    remedy="Load it with `modprobe vxlan`, or boot a kernel that has it.",
                ) from error
        return self._rtnl.existing_link(self.name)

    def _set_up(self, end: TunnelEnd) -> None:
        try:
            self._rtnl.execute([rtnetlink.set_link(self.name, up=True, mtu=end.mtu)])
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            self.remove()
            raise FailedPrecondition(
                f"the data path port, udp {end.port}, is already in use on this node",
                remedy=f"Stop the process (`ss -ulpn sport = {end.port}`), or use another `--data-path-port`.",
            ) from error

    def _existing_and_desired(self, peers: Collection[Peer]) -> tuple[_Entries, _Entries]:
        existing: _Entries = {*self._rtnl.neighbours(self.index), *self._rtnl.fdb_entries(self.index)}
        desired: _Entries = {entry for peer in peers for entry in self._entries(peer)}
        if self._end is not None and self._end.loops_back:
            own_address = str(ip_address(self._end.address))
            desired.add(FdbEntry(self.index, tunnel_hardware_address(self._end.number), own_address))
        return existing, desired

    def _describe(self, entries: Iterable[Neighbour | FdbEntry]) -> list[str]:
        kinds = {Neighbour: "neighbour", FdbEntry: "FDB entry"}
        return sorted({f"{self.name} {kinds[type(entry)]} {entry[1]}" for entry in entries})

    def _entries(self, peer: Peer | None) -> list[Neighbour | FdbEntry]:
        assert self._end is not None, "converge() must be called first"
        if peer is None or peer.number == self._end.number:
            return []
        hardware_address = tunnel_hardware_address(peer.number)
        gateways = [tunnel_address(peer.number), *([tunnel_address6(peer.number)] if self._end.has_ipv6 else [])]
        neighbours = [Neighbour(self.index, gateway, hardware_address) for gateway in gateways]
        if peer.address == ANY_ADDRESS:
            return [*neighbours]
        if not can_reach(self._end.address, peer):
            return []
        return [FdbEntry(self.index, hardware_address, str(ip_address(peer.address))), *neighbours]

    def _change(self, previous: set[Neighbour | FdbEntry], desired: set[Neighbour | FdbEntry]) -> None:
        """Changed entries are replaced atomically, so that the peer is never without one."""
        added = desired - previous
        replaced = {entry[:2] for entry in added}
        self._rtnl.execute([_put(entry) for entry in sorted(added)])
        self._rtnl.execute(
            [_delete(entry) for entry in sorted(previous - desired) if entry[:2] not in replaced], accept=NOT_FOUND
        )


def _put(entry: Neighbour | FdbEntry) -> Request:
    return rtnetlink.put_neighbour(entry) if isinstance(entry, Neighbour) else rtnetlink.put_fdb_entry(entry)


def _delete(entry: Neighbour | FdbEntry) -> Request:
    return rtnetlink.del_neighbour(entry) if isinstance(entry, Neighbour) else rtnetlink.del_fdb_entry(entry)
