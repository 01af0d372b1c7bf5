"""Nodes with an overlay each, and containers on them, all made of network namespaces that the test owns.

No process runs in them: sockets are created inside and used from the test's thread, and the kernel forwards packets
while they are sent. Node N has 10.9.0.N and fd09::N on a switch. `Nodes.send_update` stands in for the managers.
"""

import asyncio
import socket
import struct
from collections.abc import Collection, Coroutine, Iterable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, TypeVar

from lib.network.machine import Machine, await_carrier, await_local_address

from pyswarm.proto.model.network_views import (
    Endpoint,
    LocalNodeInfo,
    NetworkService,
    NetworkSettings,
    NetworkViewUpdate,
    Peer,
)
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.rtnetlink import EXISTS, LOOPBACK_INDEX, NOT_FOUND, RtnetlinkSocket
from pyswarm.worker.network.model.tunnel_addressing import tunnel_address
from pyswarm.worker.network.model.views import Delta, NetworkUpdate, Views, apply_updates
from pyswarm.worker.network.overlay.layout import ENCRYPTION_DEVICE
from pyswarm.worker.network.overlay.overlay import Overlay

T = TypeVar("T")

PORT = 4789
TIMEOUT_SECONDS = 5.0

_RECVERR, _RECVERR6 = (socket.IPPROTO_IP, 11), (socket.IPPROTO_IPV6, 25)
"""`IP_RECVERR` and `IPV6_RECVERR`."""

NETWORKS = {
    "front": NetworkSettings("front", "10.0.0.0/20", "10.0.0.1", subnet6="fd00:a::/64"),
    "back": NetworkSettings("back", "10.0.16.0/20", "10.0.16.1"),
    "secret": NetworkSettings("secret", "10.0.32.0/20", "10.0.32.1", subnet6="fd00:c::/64", is_encrypted=True),
}


def network_of(address: str) -> str:
    return list(NETWORKS)[int(address.split(".")[2]) // 16]


def endpoint(address: str, node: int, service: str = "", *, is_serving: bool = True) -> Endpoint:
    return Endpoint(address, node, container_id=f"at-{address}", service_id=service, is_serving=is_serving)


class Switch(Machine):
    """A namespace with a bridge."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        with self.run(RtnetlinkSocket) as connection:
            connection.execute([rtnetlink.new_bridge("switch", "02:00:00:00:00:00")])

    def join(self, namespace: Path, link: str, number: int, addresses: dict[str, int], *, mtu: int = 1500) -> None:
        """Give a namespace a link to the switch with these addresses and their prefix lengths, unless it has it."""
        port = f"port{number}"
        with (
            self.run(RtnetlinkSocket) as connection,
            namespaces.within(namespace, RtnetlinkSocket) as inside,
            self.path.open("rb") as own,
        ):
            if inside.link(link) is not None:
                return
            hardware = f"02:00:00:00:00:{number:02x}"
            inside.execute(
                [rtnetlink.new_veth(link, hardware, index=0, peer=port, peer_namespace=own.fileno(), mtu=mtu)]
            )
            connection.execute([rtnetlink.port_up(port, bridge=connection.existing_link("switch").ifindex)])
            for each, name in ((inside, link), (connection, port), (connection, "switch")):
                await_carrier(each, name)
            index = inside.existing_link(link).ifindex
            inside.execute([rtnetlink.new_address(index, *given) for given in addresses.items()], accept=EXISTS)
        for address in addresses:
            await_local_address(namespace, address)


class PlainCable:
    """Stands for the encrypting device: a link to a switch of its own, which no other packets come to."""

    def __init__(self, switch: Switch) -> None:
        self.peers: set[int] = set()
        self._switch = switch

    def converge(self, *, namespace: Path, place: LocalNodeInfo, peers: Collection[Peer], mtu: int) -> list[str]:
        self._switch.join(namespace, ENCRYPTION_DEVICE, place.number, {tunnel_address(place.number): 8}, mtu=mtu)
        self.peers = {peer.number for peer in peers}
        return []

    def follow(self, turns: Iterable[Delta[Peer]], /) -> None:
        for old, new in turns:
            self.peers = (self.peers - {old.number} if old else self.peers) | ({new.number} if new else set())

    def remove(self, namespace: Path, /) -> None:
        self.peers = set()
        with namespaces.within(namespace, RtnetlinkSocket) as connection:
            connection.execute([rtnetlink.del_link(ENCRYPTION_DEVICE)], accept=NOT_FOUND)

    def close(self) -> None:
        self.peers = set()


class Box(Machine):
    """A namespace in which sockets are made; they are closed with the nodes."""

    def __init__(self, path: Path, stack: ExitStack) -> None:
        super().__init__(path)
        self._stack = stack

    def open(self, address: str, kind: int = socket.SOCK_STREAM, protocol: int = 0) -> socket.socket:
        """Return a socket of the family of `address`."""
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        made = self._stack.enter_context(namespaces.within(self.path, lambda: socket.socket(family, kind, protocol)))
        made.settimeout(TIMEOUT_SECONDS)
        return made

    def listen(self, address: str, port: int = 0, kind: int = socket.SOCK_STREAM) -> socket.socket:
        made = self.open(address, kind)
        made.bind((address, port))
        if kind == socket.SOCK_STREAM:
            made.listen(1024)
        return made

    def call(self, address: str, port: int, kind: int = socket.SOCK_STREAM, *, source: str = "") -> socket.socket:
        made = self.open(address, kind)
        if source:
            made.bind((source, 0))
        made.connect((address, port))
        return made

    def ask(self, address: str) -> None:
        """Send a question over UDP, and raise the OSError that it is refused with."""
        made = self.call(address, 53, socket.SOCK_DGRAM)
        made.setsockopt(*(_RECVERR6 if ":" in address else _RECVERR), 1)
        made.send(b"question")
        made.recv(16)

    def ping(self, address: str) -> None:
        """Raises OSError unless it is answered."""
        self.run(lambda: Path("/proc/sys/net/ipv4/ping_group_range").write_text("0 0"))
        protocol, request = (socket.IPPROTO_ICMPV6, 128) if ":" in address else (socket.IPPROTO_ICMP, 8)
        made = self.open(address, socket.SOCK_DGRAM, protocol)
        made.connect((address, 0))
        made.send(struct.pack("!BBHHH", request, 0, 0, 0, 1))
        made.recv(64)


class Node:
    """A machine with its overlay; `router` is the overlay namespace."""

    def __init__(self, nodes: "Nodes", number: int, data_path: DataPath) -> None:
        self.number, self.data_path = number, data_path
        self.machine = nodes.box(f"machine{number}")
        self.paths = NodePaths(nodes.directory / f"node{number}")
        self.router = Box(self.paths.overlay_namespace, nodes.stack)
        self.cable = PlainCable(nodes.cables)
        self.views = Views(LocalNodeInfo(number, PORT))
        nodes.stack.callback(namespaces.remove, self.router.path)
        addresses = {f"10.9.0.{number}": 24, f"fd09::{number}": 64}
        nodes.switch.join(self.machine.path, "uplink", number, addresses, mtu=data_path.mtu)
        self.overlay = self.new_overlay()

    @property
    def peer(self) -> Peer:
        return Peer(self.number, "", self.data_path.address, self.data_path.mtu, self.data_path.public_key)

    def new_overlay(self) -> Overlay:
        return self.machine.run(lambda: Overlay(self.paths, self.data_path, self.cable))


class Nodes:
    """Nodes numbered from 1, with uplinks of these sizes. Machines and containers check sources strictly."""

    def __init__(self, directory: Path, mtus: Iterable[int] = (1500, 1500), *, prefix: str = "10.9.0.") -> None:
        self.directory = directory
        self.stack = ExitStack()
        self._runner = self.stack.enter_context(asyncio.Runner())
        self.switch, self.cables = Switch(self.box("switch").path), Switch(self.box("cables").path)
        self.all = {
            number: Node(self, number, DataPath(f"{prefix}{number}", mtu, public_key=f"key{number}"))
            for number, mtu in enumerate(mtus, start=1)
        }

    def __getitem__(self, number: int) -> Node:
        return self.all[number]

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        return self._runner.run(work)

    def box(self, name: str) -> Box:
        made = Box(self.directory / name, self.stack)
        self.stack.callback(namespaces.remove, made.path)
        with made.run(RtnetlinkSocket) as connection:
            connection.execute([rtnetlink.link_up(LOOPBACK_INDEX)])
        made.run(lambda: Path("/proc/sys/net/ipv4/conf/all/rp_filter").write_text("1"))
        return made

    def send_update(
        self, *networks: NetworkViewUpdate, removed: tuple[str, ...] = (), only: Collection[int] = ()
    ) -> None:
        """Apply a network update on all nodes, or `only` on some."""
        for node in (self.all[number] for number in only or self.all):
            node.views, changes = apply_updates(node.views, [NetworkUpdate(networks=networks, gone_networks=removed)])
            self.run(node.overlay.follow(node.views, changes))

    def begin(self, *endpoints: Endpoint, vips: dict[str, str] | None = None) -> list[Box]:
        """Announce these endpoints, their networks, and services by id; return a container for each endpoint."""
        peers = tuple(node.peer for node in self.all.values())
        services = [NetworkService(id, virtual_address=vip) for id, vip in (vips or {}).items()]
        self.send_update(
            *(
                NetworkViewUpdate(
                    id,
                    NETWORKS[id],
                    tuple(each for each in endpoints if network_of(each.address) == id),
                    tuple(each for each in services if network_of(each.virtual_address) == id),
                    peers,
                )
                for id in sorted({network_of(each.address) for each in endpoints})
            )
        )
        return [self.attach(each) for each in endpoints]

    def attach(self, spec: Endpoint, box: Box | None = None, *, link: str = "eth0") -> Box:
        box = box or self.box(spec.container_id)
        overlay, network_id = self.all[spec.node_number].overlay, network_of(spec.address)
        self.run(overlay.attach(box.path.name, box.path, network_id=network_id, address=spec.address, link=link))
        return box

    def restart(self, number: int) -> Node:
        """Give a node a new worker, which has not read the kernel's state yet."""
        node = self.all[number]
        self.run(node.overlay.close())
        node.overlay = node.new_overlay()
        return node

    def close(self) -> None:
        with closing(self.stack):
            for node in self.all.values():
                self.run(node.overlay.close())


def port_of(listening: socket.socket) -> int:
    return int(listening.getsockname()[1])


def observed_source(client: Box, server: Box, address: str, *, at: str = "") -> str:
    """Return the source address that a server at `address` sees on a call that it answers. `at` dials
    another address.
    """
    listening = server.listen(address)
    calling = client.call(at or address, port_of(listening))
    accepted, (caller, *_) = listening.accept()
    with accepted:
        accepted.sendall(b"answer")
        assert calling.recv(16) == b"answer"
    return str(caller)
