"""Machines for routing mesh tests: namespaces with a `NodeNetwork` each, on a switch that also acts as their client.

Machine n is 10.9.0.n and fd09::n, has a strict `rp_filter` and no default route. The client is 10.9.0.100, fd09::100.
"""

import asyncio
import socket
import subprocess
import threading
from collections.abc import Coroutine, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from lib.network.machine import Machine, await_local_address

from pyswarm.proto.model.network_views import LocalNodeInfo, MeshViewUpdate, Peer, Share
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.network.model.views import NetworkUpdate, Views, apply_updates
from pyswarm.worker.network.node.host_network import DEFAULT_OPTIONS, AttachOptions, NodeNetwork, Ports

T = TypeVar("T")

CLIENT, CLIENT6 = "10.9.0.100", "fd09::100"
ANSWER_SECONDS = 10.0
NO_REPLY_SECONDS = 0.1
"""How long to wait when no reply is expected. The kernel replies within the sender's call, in microseconds."""


def ip_batch(namespace: Path, *lines: str) -> None:
    command = ["nsenter", f"--net={namespace}", "ip", "-batch", "-"]
    subprocess.run(command, input="\n".join(lines), text=True, check=True)


def set_sysctl(namespace: Path, name: str, value: int) -> None:
    namespaces.within(namespace, lambda: Path("/proc/sys/net", name).write_text(str(value)))


def fragment_count(namespace: Path) -> int:
    """Return how many IPv4 fragments the namespace has created or received for reassembly."""
    names, values = namespaces.within(namespace, Path("/proc/thread-self/net/snmp").read_text).splitlines()[:2]
    counters = dict(zip(names.split(), values.split(), strict=True))
    return int(counters["FragCreates"]) + int(counters["ReasmReqds"])


def socket_in(namespace: Path, address: str, kind: int = socket.SOCK_STREAM, *, port: int = 0) -> socket.socket:
    """Return a socket of the family of `address`; it may share its `port`."""
    made = namespaces.within(
        namespace, lambda: socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
    )
    made.settimeout(ANSWER_SECONDS)
    if port:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind(("", port))
    return made


def connect(namespace: Path, address: str, port: int, *, source_port: int = 0) -> tuple[socket.socket, str, str]:
    """Return a connection to a `Program`, that program's name, and the client address it sees."""
    connection = socket_in(namespace, address, port=source_port)
    try:
        connection.connect((address, port))
        name, seen = connection.recv(200).decode().split()
    except BaseException:
        connection.close()
        raise
    return connection, name, seen


def ask(namespace: Path, address: str, port: int, kind: int = socket.SOCK_STREAM) -> tuple[str, str]:
    """Return the name of the `Program` that answers, and the client address it sees."""
    if kind == socket.SOCK_DGRAM:
        with socket_in(namespace, address, kind) as client:
            client.connect((address, port))
            return query_udp(client)
    connection, name, seen = connect(namespace, address, port)
    connection.close()
    return name, seen


def query_udp(client: socket.socket) -> tuple[str, str]:
    """Return the name of the `Program` that answers a connected UDP socket, and the client address it sees."""
    client.send(b"?")
    name, seen, _ = client.recv(200).decode().split()
    return name, seen


def echoes(connection: socket.socket, size: int = 1) -> bool:
    connection.sendall(b"x" * size)
    while size and (got := connection.recv(size)):
        size -= len(got)
    return not size


def reaches(namespace: Path, address: str, port: int) -> bool:
    with socket_in(namespace, address) as client:
        client.settimeout(NO_REPLY_SECONDS)
        return client.connect_ex((address, port)) == 0


class Program:
    """Listens on TCP and UDP port 80 of a namespace: sends its name and the client's address, then echoes."""

    def __init__(self, name: str, namespace: Path) -> None:
        self.name, self.namespace = name, namespace
        self._tcp, self._udp = (
            socket_in(namespace, "::", kind, port=80) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)
        )
        self._tcp.listen(128)
        self._sockets = [self._tcp, self._udp]
        self._threads = [threading.Thread(target=serve) for serve in (self._accept, self._answer)]
        for each, thread in zip(self._sockets, self._threads, strict=True):
            each.settimeout(None)
            thread.start()

    def end(self) -> None:
        for each in self._sockets:
            with suppress(OSError):  # an unconnected socket raises, but still wakes its reader
                each.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()
        for each in self._sockets:
            each.close()

    def _accept(self) -> None:
        with suppress(OSError):  # it is ended
            while True:
                connection, client = self._tcp.accept()
                self._sockets.append(connection)
                thread = threading.Thread(target=self._echo, args=(connection, client[0]))
                thread.start()
                self._threads.append(thread)

    def _echo(self, connection: socket.socket, client: str) -> None:
        with connection, suppress(OSError):  # the client is gone
            connection.sendall(self._greeting(client))
            while got := connection.recv(65536):
                connection.sendall(got)

    def _answer(self) -> None:
        while (got := self._udp.recvfrom(65536))[0]:
            self._udp.sendto(self._greeting(got[1][0]) + b" " + got[0], got[1])

    def _greeting(self, client: str) -> bytes:
        return f"{self.name} {client.removeprefix('::ffff:')}".encode()


class Node:
    """One machine and its worker's network. Methods return once the change has been applied."""

    def __init__(self, directory: Path, number: int, *, mtu: int = 1500) -> None:
        self.number, self.address, self.address6 = number, f"10.9.0.{number}", f"fd09::{number}"
        self.peer = Peer(number, f"n{number}", self.address, mtu)
        self.directory = directory
        self.machine = Machine(directory / "machine")
        self.path = self.machine.path
        self.views = Views()
        self.programs: dict[str, Program] = {}
        self._ports: dict[str, Ports] = {}
        self.network = self._network()

    def do(self, step: Coroutine[Any, Any, T]) -> T:
        return self.machine.run(lambda: asyncio.run(step))

    def run_task(self, name: str, ports: Ports = (), joining: AttachOptions = DEFAULT_OPTIONS) -> Program:
        self.programs[name] = Program(name, self.do(self.network.attach(name, joining)).namespace)
        self.publish(name, ports)
        return self.programs[name]

    def publish(self, name: str, ports: Ports) -> None:
        self._ports[name] = ports
        self.do(self.network.publish(name, ports) if ports else self.network.unpublish(name))

    def end_task(self, name: str) -> None:
        self.programs.pop(name).end()
        del self._ports[name]
        self.do(self.network.detach(name))

    def apply_update(self, update: NetworkUpdate) -> None:
        self.views, changes = apply_updates(self.views, [update])
        self.do(self.network.follow(self.views, changes))

    def resync(self) -> None:
        """Run one iteration of the periodic resync."""
        self.do(self.network.resync())

    def restart(self, **settings: Any) -> None:
        self.do(self.network.close())
        self.network = self._network(**settings)
        self.do(self.network.start(self._ports))
        self.do(self.network.converge(self.views))

    def end(self) -> None:
        for program in self.programs.values():
            program.end()
        self.do(self.network.remove_everything())
        self.do(self.network.close())
        namespaces.remove(self.path)

    def _network(self, **settings: Any) -> NodeNetwork:
        return NodeNetwork(
            state_file=self.directory / "network.json",
            namespaces_directory=self.directory / "netns",
            data_path=DataPath(self.address, self.peer.mtu),
            **settings,
        )


class Machines:
    """One node for each of `mtus`, its uplink's. Bridges of odd nodes pass the packet filter, as beside Docker."""

    def __init__(self, directory: Path, mtus: Sequence[int]) -> None:
        self.client = directory / "client"
        self.nodes = [Node(directory / f"n{n}", n, mtu=mtu) for n, mtu in enumerate(mtus, start=1)]
        namespaces.create_and_run(self.client, lambda: None)
        lines = ["link add name switch address 02:00:00:00:00:64 mtu 1500 up type bridge", "link set lo up"]
        lines += [f"address add {CLIENT}/24 dev switch", f"address add {CLIENT6}/64 dev switch nodad"]
        for node in self.nodes:
            node.machine.run(lambda: None)
            pair = f"mtu {node.peer.mtu} type veth peer name uplink mtu {node.peer.mtu} netns {node.path}"
            lines += [f"link add to{node.number} {pair}", f"link set to{node.number} master switch up"]
        ip_batch(self.client, *lines, "link set switch mtu 1499", "link set switch mtu 1500")
        with ThreadPoolExecutor() as threads:
            list(threads.map(self._connect_node, self.nodes))

    def send_update(self, *shares: Share, peers: Iterable[Peer] = (), gone_peers: Iterable[int] = ()) -> None:
        """Send a mesh update to all nodes."""
        for node in self.nodes:
            node.apply_update(NetworkUpdate(mesh=(MeshViewUpdate(False, shares, tuple(peers), tuple(gone_peers)),)))

    def send_full_state(self, *shares: Share) -> None:
        """Make all nodes ingress nodes, and send them the complete list of shares."""
        mesh = MeshViewUpdate(True, shares, tuple(node.peer for node in self.nodes))
        for node in self.nodes:
            node.apply_update(NetworkUpdate(place=LocalNodeInfo(node.number, 4789, is_entry=True), mesh=(mesh,)))

    def end(self) -> None:
        with ThreadPoolExecutor() as threads:  # the kernel waits a while for each link that goes
            list(threads.map(Node.end, self.nodes))
        namespaces.remove(self.client)

    def _connect_node(self, node: Node) -> None:
        set_sysctl(node.path, "ipv4/conf/all/rp_filter", 1)
        set_sysctl(node.path, "ipv6/conf/uplink/accept_dad", 0)
        with suppress(FileNotFoundError):  # a kernel whose bridges never do
            for version in ("ip", "ip6"):
                set_sysctl(node.path, f"bridge/bridge-nf-call-{version}tables", node.number % 2)
        addresses = [f"address add {node.address}/24 dev uplink", f"address add {node.address6}/64 dev uplink nodad"]
        ip_batch(node.path, "link set lo up", *addresses, "link set uplink up")
        for namespace, link in ((node.path, "uplink"), (self.client, f"to{node.number}"), (self.client, "switch")):
            with namespaces.within(namespace, rtnetlink.RtnetlinkSocket) as netlink:
                while not netlink.has_carrier(link):
                    pass  # the kernel activates a link asynchronously, and drops packets until then
        await_local_address(node.path, node.address6)
        await_local_address(self.client, CLIENT6)
        node.do(node.network.start({}))
