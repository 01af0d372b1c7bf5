"""Port maps on a real kernel: two tasks of a node, one of which is behind a virtual IP and maps ports."""

import asyncio
import socket
from collections.abc import Coroutine, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, TypeVar

import pytest
from lib.network.machine import Machine
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.proto.model.network_views import (
    Endpoint,
    LocalNodeInfo,
    NetworkService,
    NetworkSettings,
    NetworkViewUpdate,
)
from pyswarm.proto.model.networks import DataPath, PortMapping
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.dns.controller import ServerActivation
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest
from pyswarm.worker.network.model.views import NetworkUpdate
from pyswarm.worker.network.networks import Networks

pytestmark = pytest.mark.kernel

T = TypeVar("T")

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
SERVER, VIP, SERVER6, VIP6 = "10.0.0.2", "10.0.0.9", "fd00::2", "fd00::9"
ON_OTHER_NETWORK, NODE = "10.0.16.2", "10.9.0.1"
PORT_MAP = (PortMapping(53, 5353, "udp"), PortMapping(53, 5300), PortMapping(80, 8080), PortMapping(443, 8443, "tcp"))
REQUESTS = {
    "server": NetworkRequest(
        "server",
        (NetworkAddress("a", "a", SERVER, PORT_MAP), NetworkAddress("b", "b", ON_OTHER_NETWORK)),
        publishes=True,
    ),
    "client": NetworkRequest("client", (NetworkAddress("a", "a", "10.0.0.3"), NetworkAddress("b", "b", "10.0.16.3"))),
}
PUBLISHED = [("tcp", 8000, 80)]
VIEWS = NetworkUpdate(
    place=LocalNodeInfo(1, 4789),
    networks=(
        NetworkViewUpdate(
            "a",
            NetworkSettings("a", "10.0.0.0/20", "10.0.0.1", "fd00::/64"),
            (Endpoint(SERVER, 1, "server", "server", (), "s", True), Endpoint("10.0.0.3", 1, "client", "client")),
            (NetworkService("s", "web", virtual_address=VIP),),
        ),
        NetworkViewUpdate("b", NetworkSettings("b", "10.0.16.0/20", "10.0.16.1")),
    ),
)


class Node:
    def __init__(self, root: Path) -> None:
        self._paths = NodePaths(root / "node")
        self._runner = asyncio.Runner()
        self.machine = Machine(root / "machine")
        self.namespaces = {"outside": root / "outside"}
        self.machine.run(lambda: None)
        self.machine.uplink_to(self.namespaces["outside"])

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        return self.machine.run(lambda: self._runner.run(work))

    async def start_worker(self, *, is_restart: bool = False) -> None:
        self.networks = Networks(self._paths, DEFAULT_SETTINGS, DataPath())
        await self.networks.start({REQUESTS["server"]: PUBLISHED, REQUESTS["client"]: ()} if is_restart else {})
        async with asyncio.TaskGroup() as group:
            running = group.create_task(self.networks.run())
            self.networks.take(VIEWS)
            for id, request in REQUESTS.items():
                self.namespaces[id] = Path((await self.networks.join(request)).namespace)
            await self.networks.publish("server", PUBLISHED)
            running.cancel()

    def take_down(self) -> None:
        self.run(self.networks.remove_everything())
        self.run(self.networks.close())
        self._runner.close()
        for path in (self.machine.path, self.namespaces["outside"]):
            namespaces.remove(path)

    def socket_in(self, where: str, address: str, kind: socket.SocketKind = TCP) -> socket.socket:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        made = namespaces.within(self.namespaces[where], lambda: socket.socket(family, kind))
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.settimeout(TIMEOUT_SECONDS)
        return made

    def connect(
        self, stack: ExitStack, caller: socket.socket, called: tuple[str, int], listening: tuple[str, int]
    ) -> socket.socket:
        """Return the server's end of a connection. Raises OSError if `called` does not lead to `listening`."""
        server = stack.enter_context(self.socket_in("server", listening[0], caller.type))
        server.bind(listening)
        if caller.type == TCP:
            server.listen()
            caller.connect(called)
            return stack.enter_context(server.accept()[0])
        caller.connect(called)
        caller.send(b"")
        server.connect(server.recvfrom(1)[1])
        return server


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ServerActivation, "ensure_started", lambda _: asyncio.sleep(0))  # there is no pyswarmd
        made = Node(tmp_path_factory.mktemp("p"))
        try:
            made.run(made.start_worker())
            yield made
        finally:
            made.take_down()


def assert_connected(caller: socket.socket, server: socket.socket) -> None:
    for sender, receiver in ((caller, server), (server, caller)):
        sender.send(b"hello")
        assert receiver.recv(10) == b"hello"


@pytest.mark.parametrize("caller", ["client", "server"])
@pytest.mark.parametrize(("called", "own"), [(VIP, SERVER), (SERVER, SERVER), (VIP6, SERVER6), (SERVER6, SERVER6)])
@pytest.mark.parametrize(
    ("kind", "port", "target"),
    [(TCP, 80, 8080), (UDP, 80, 8080), (TCP, 53, 5300), (UDP, 53, 5353), (UDP, 443, 443), (TCP, 8080, 8080)],
)
def test_a_port_leads_to_its_target_by_virtual_ip_and_directly_also_from_the_task_itself(
    node: Node, caller: str, called: str, own: str, kind: socket.SocketKind, port: int, target: int
) -> None:
    with ExitStack() as stack:
        client = stack.enter_context(node.socket_in(caller, called, kind))
        assert_connected(client, node.connect(stack, client, (called, port), (own, target)))


def test_the_task_sees_the_callers_address(node: Node) -> None:
    with ExitStack() as stack:
        client = stack.enter_context(node.socket_in("client", VIP))
        assert node.connect(stack, client, (VIP, 80), ("0.0.0.0", 8080)).getpeername() == client.getsockname()


@pytest.mark.parametrize(
    ("caller", "called", "listening"),
    [
        pytest.param("outside", (NODE, 8000), "0.0.0.0", id="published"),
        pytest.param("outside", (NODE, 8000), SERVER, id="published, to a program that listens on its host name"),
        pytest.param("client", (ON_OTHER_NETWORK, 80), "0.0.0.0", id="another network"),
        pytest.param("server", ("127.0.0.1", 80), "0.0.0.0", id="loopback"),
    ],
)
def test_other_ways_to_the_task_are_not_mapped(
    node: Node, caller: str, called: tuple[str, int], listening: str
) -> None:
    with ExitStack() as stack:
        client = stack.enter_context(node.socket_in(caller, called[0]))
        assert_connected(client, node.connect(stack, client, called, (listening, 80)))


def test_a_health_probe_is_not_mapped(node: Node) -> None:
    address, probe = node.run(node.networks.probe_socket(REQUESTS["server"]))
    with probe, ExitStack() as stack:
        assert_connected(probe, node.connect(stack, probe, (address, 80), ("0.0.0.0", 80)))


@pytest.mark.long
def test_a_restart_of_the_worker_keeps_the_rules_and_the_connections(node: Node) -> None:
    inside = Machine(node.namespaces["server"])
    rules = inside.nft("list", "table", "ip", "pyswarm_port_map_eth0")
    with ExitStack() as stack:
        client = stack.enter_context(node.socket_in("client", VIP))
        server = node.connect(stack, client, (VIP, 80), (SERVER, 8080))
        node.run(node.networks.close())
        assert_connected(client, server)
        node.run(node.start_worker(is_restart=True))
        assert_connected(server, client)
    assert inside.nft("list", "table", "ip", "pyswarm_port_map_eth0") == rules


@pytest.mark.long
def test_a_task_without_a_port_map_has_no_rules(node: Node) -> None:
    assert Machine(node.namespaces["client"]).nft("list", "ruleset") == ""
