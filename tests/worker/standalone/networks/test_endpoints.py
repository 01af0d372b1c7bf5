"""The networks of standalone containers on a real kernel. A container is its namespace, a program a socket in it."""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from lib.network.machine import Machine, await_local_address

from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, Unavailable
from pyswarm.proto.model.network_views import LocalNodeInfo, NetworkSettings, NetworkViewUpdate
from pyswarm.proto.model.networks import DataPath, NetworkSpec, Subnet
from pyswarm.proto.model.standalone import PortBinding, StandaloneEndpoint, StandaloneSpec
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.dns import answers, wire
from pyswarm.worker.dns.names_file import Reader
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.dns.controller import ServerActivation
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest
from pyswarm.worker.network.model.views import NetworkUpdate
from pyswarm.worker.network.networks import Networks
from pyswarm.worker.standalone.networks.endpoints import StandaloneNetworks
from pyswarm.worker.standalone.networks.provider import NetworkProvider

pytestmark = [pytest.mark.kernel, pytest.mark.long]

NO_MANAGERS: Any = None


def id_of(name: str) -> str:
    return sha256(name.encode()).hexdigest()


class Node:
    """A machine at 10.9.0.1 with a neighbour `outside`, and a worker's networks on it."""

    nets: StandaloneNetworks

    def __init__(self, directory: Path) -> None:
        self.paths = NodePaths(directory / "node")
        self.machine, self.outside = Machine(directory / "machine"), directory / "outside"
        self.machine.run(lambda: None)
        self.machine.ip("link", "set", "lo", "up")
        self.machine.uplink_to(self.outside)
        self.specs: dict[str, StandaloneSpec] = {}
        self.events: list[str] = []
        self.sockets: list[socket.socket] = []

    def run_scenario(self, scenario: Callable[[], Awaitable[None]]) -> None:
        async def bounded() -> None:
            async with asyncio.timeout(60):
                await scenario()

        self.machine.run(lambda: asyncio.run(bounded()))

    @asynccontextmanager
    async def worker(self) -> AsyncIterator[StandaloneNetworks]:
        async def note(action: str, _: str, attributes: dict[str, str]) -> None:
            self.events.append(f"{action} {attributes['name']}")

        provider = NetworkProvider(self.paths, DEFAULT_SETTINGS, is_in_cluster=False)
        self.nets = StandaloneNetworks(self.paths, DEFAULT_SETTINGS, provider, emit=note)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(provider.run())
            try:
                await self.nets.keep_only(list(map(id_of, self.specs)))
                yield self.nets
            finally:
                running.cancel()
                await provider.close()

    async def network(self, name: str, **spec: Any) -> None:
        await self.nets.catalogue.create(NetworkSpec(name, **spec), ())

    async def start(self, name: str, *on: str | StandaloneEndpoint, **more: Any) -> Path:
        """Return the namespace of a container that listens on port 80."""
        endpoints = tuple(StandaloneEndpoint(each) if isinstance(each, str) else each for each in on)
        spec = await self.nets.check(StandaloneSpec(name, endpoints=endpoints, **more))
        inside = Path((await self.nets.join(id_of(name), spec)).namespace)
        self.specs[name] = spec
        self.listen(inside, 80)
        return inside

    def listen(self, inside: Path, port: int) -> None:
        self.sockets.append(namespaces.within(inside, lambda: _listening(port)))

    def address(self, name: str, number: int = 0) -> str:
        return self.nets.links_of(id_of(name), self.specs[name])[number].address.partition("/")[0]

    def resolves(self, client_socket: str, name: str) -> list[str]:
        reader = Reader(self.paths.names_file)
        who = reader.zone().client(client_socket)
        reader.close()
        answer = who and answers.decide(who, name.encode(), wire.A)
        return [socket.inet_ntoa(each) for each in answer.values] if answer else []

    def remove(self) -> None:
        for each in self.sockets:
            each.close()
        pinned = (*self.paths.run.glob("netns/*"), self.paths.overlay_namespace, self.machine.path, self.outside)
        for path in pinned:
            namespaces.remove(path)


def _listening(port: int) -> socket.socket:
    return socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)


def reaches(inside: Path, address: str, port: int = 80, *, seconds: float = 5.0) -> bool:
    def call() -> bool:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as caller:
            caller.settimeout(seconds)
            return caller.connect_ex((address, port)) == 0

    return namespaces.within(inside, call)


def misses(inside: Path, address: str, port: int = 80) -> bool:
    """The kernel passes a packet within the call that sends it: what has not come by then has been dropped."""
    return not reaches(inside, address, port, seconds=0.03)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setattr(
        ServerActivation, "ensure_started", lambda _: asyncio.sleep(0)
    )  # there is no pyswarmd to start a name server
    made = Node(tmp_path)
    yield made
    made.remove()


def test_containers_of_a_network_reach_each_other_and_the_host_and_no_others(node: Node) -> None:
    async def scenario() -> None:
        async with node.worker() as nets:
            await node.network("front", ipv6=True)
            await node.network("back", internal=True, subnets=(Subnet("10.5.0.0/24", gateway="10.5.0.254"),))
            assert "psw" not in node.machine.ip("link")
            assert not node.machine.nft("list", "tables")
            named = StandaloneEndpoint("back", ("store",), "10.5.0.7", hardware_address="02:00:00:00:00:07")
            db, plain = await node.start("db", named), await node.start("plain")
            web = await node.start("web", "front", StandaloneEndpoint("back", links=("db:old",)))
            other = await node.start("other", "front")
            node.listen(node.machine.path, 81)
            node.listen(node.outside, 80)
            assert (node.address("db"), node.address("web")) == ("10.5.0.7", "172.18.0.2")
            assert "02:00:00:00:00:07" in node.machine.ip("link", namespace=db)
            assert reaches(web, "10.5.0.7")
            assert reaches(other, "172.18.0.2")
            assert reaches(other, nets.links_of(id_of("web"), node.specs["web"])[0].address6.partition("/")[0])
            assert all(reaches(node.machine.path, node.address(name)) for name in node.specs)
            assert reaches(web, "172.18.0.1", 81)
            assert reaches(plain, "172.30.0.1", 81)
            assert reaches(web, "10.9.0.2")
            assert misses(db, "10.9.0.2")
            assert misses(other, "10.5.0.7")
            assert misses(plain, "172.18.0.2")
            assert misses(web, node.address("plain"))
            for name in ("db", "store", "old", id_of("db")[:12]):
                assert node.resolves("172.18.0.2", name) == ["10.5.0.7"]
            assert not node.resolves("172.18.0.3", "db")
            assert not node.resolves("10.5.0.7", "old")

            await nets.rename(id_of("db"), StandaloneSpec("base"))
            assert node.resolves("172.18.0.2", "base")
            assert not node.resolves("172.18.0.2", "db")
            spec = await nets.connect(id_of("plain"), node.specs["plain"], StandaloneEndpoint("front"))
            assert reaches(plain, "172.18.0.2")
            assert node.resolves("172.18.0.4", "web") == ["172.18.0.2"]
            with pytest.raises(AlreadyExists, match="already exists in network front"):
                await nets.connect(id_of("plain"), spec, StandaloneEndpoint("front"))
            spec = await nets.disconnect(id_of("plain"), spec, "front")
            assert spec == node.specs["plain"]
            assert misses(plain, "172.18.0.2")
            assert reaches(plain, "10.9.0.2")
            await nets.disconnect(id_of("web"), node.specs["web"], "front")
            assert misses(web, "10.9.0.2")
            assert node.resolves("10.5.0.1", "base") == ["10.5.0.7"]
            for name in node.specs:
                await nets.leave(id_of(name))
            assert "172.18" not in node.machine.ip("route")
            assert not nets.used_ids()
            assert node.events.count("connect front") == node.events.count("disconnect front") == 3

    node.run_scenario(scenario)


def test_a_containers_links_are_made_once_for_all_lists_and_follow_its_changes(node: Node) -> None:
    async def scenario() -> None:
        async with node.worker() as nets:
            await node.network("back")
            await node.start("web")
            id, spec = id_of("web"), node.specs["web"]
            assert nets.links_of(id, spec) is nets.links_of(id, spec)
            spec = await nets.connect(id, spec, StandaloneEndpoint("back"))
            assert [bool(link.address) for link in nets.links_of(id, spec)] == [True, True]
            await nets.leave(id)
            assert [link.address for link in nets.links_of(id, spec)] == ["", ""]

    node.run_scenario(scenario)


def test_ports_are_open_where_they_were_published_and_have_one_holder(node: Node) -> None:
    async def scenario() -> None:
        async with node.worker() as nets:
            here = node.machine.path
            node.listen(here, 8000)
            ports = (PortBinding("tcp", 80, "", 8000, 8009), PortBinding("tcp", 80, "127.0.0.1", 90))
            web = await node.start("web", ports=ports, exposed_ports=("53/udp",), publish_all=True)
            assert {(p.host_address, p.host_port) for p in nets.ports_of(id_of("web"))} == {
                ("127.0.0.1", 90), ("0.0.0.0", 8001), ("0.0.0.0", 32768),
            }  # fmt: skip
            await node.network("apart", ipv6=True)
            other = await node.start("other", "apart", ports=(PortBinding("tcp", 80, "", 91),))
            node.machine.ip("address", "add", "fd09::1/64", "dev", "uplink", "nodad")
            await_local_address(here, "fd09::1")
            assert reaches(here, "fd09::1", 91)
            assert all(
                reaches(caller, "10.9.0.1", p) for caller in (here, node.outside, web, other) for p in (8001, 91)
            )
            assert reaches(here, "127.0.0.1", 8001)
            assert reaches(here, "127.0.0.1", 90)
            assert misses(node.outside, "10.9.0.1", 90)
            assert misses(here, "10.9.0.1", 90)
            for number, words in ((90, "port is already allocated"), (8000, "address already in use")):
                with pytest.raises(AlreadyExists, match=words):
                    await node.start("late", ports=(PortBinding("tcp", 80, "", number),))
            assert len(list(node.paths.run.glob("netns/*"))) == 2
            assert nets.provider.current is not None
            with pytest.raises(AlreadyExists, match="port is already allocated"):
                await nets.provider.current.check([("tcp", 8001, 80)])
            node.machine.nft("flush", "ruleset")
            await nets.provider.current.host.resync()
            assert reaches(node.outside, "10.9.0.1", 8001)
            await nets.leave(id_of("web"))
            assert misses(here, "127.0.0.1", 8001)
            assert not nets.ports_of(id_of("web"))

    node.run_scenario(scenario)


def test_containers_go_on_while_workers_and_a_cluster_with_the_same_subnet_come_and_go(node: Node) -> None:
    same, free = (
        NetworkSettings("same", "172.18.0.0/20", "172.18.0.1"),
        NetworkSettings("free", "10.0.0.0/20", "10.0.0.1"),
    )
    on_same = NetworkRequest("task1", (NetworkAddress("s", "same", "172.18.0.2"),))

    async def scenario() -> None:
        async with node.worker():
            await node.network("own")
            await node.start("web", "own", ports=(PortBinding("tcp", 80, "", 8080),))
            other, _ = await node.start("other", "own"), await node.start("ended", "own")
        del node.specs["ended"]

        def check() -> None:
            assert reaches(other, "172.18.0.2")
            assert reaches(node.outside, "10.9.0.1", 8080)
            assert reaches(node.machine.path, "172.18.0.2")
            assert node.resolves("172.18.0.3", "web")
            assert not node.resolves("172.18.0.3", "ended")
            assert node.address("web") == "172.18.0.2"

        async def as_agent(network: Networks) -> None:
            await network.start({})
            network.take(
                NetworkUpdate(
                    True, LocalNodeInfo(1, 4789), (NetworkViewUpdate("s", same), NetworkViewUpdate("f", free))
                )
            )

        async with node.worker() as nets, asyncio.TaskGroup() as group:
            check()
            network = await nets.provider.enter_cluster(DataPath(), NO_MANAGERS)
            await as_agent(network)
            keeping = group.create_task(network.run())
            await network.join(NetworkRequest("task2", (NetworkAddress("f", "free", "10.0.0.2"),)))
            with pytest.raises(Unavailable, match="same overlaps that of own"):
                await network.join(on_same)
            check()
            assert [link.address for task in nets.tasks() for link in task.links] == ["10.0.0.2/20"]
            keeping.cancel()
            await network.remove_everything()
            await nets.provider.leave_cluster()
            check()
            assert not node.paths.network_file.exists()
            assert not (node.paths.run / "netns/task2").exists()

            network = await nets.provider.enter_cluster(DataPath(), NO_MANAGERS)
            await as_agent(network)
            keeping = group.create_task(network.run())
            await network.wait_until_applied()
            for name in ("web", "other"):
                await nets.leave(id_of(name))
            assert (await network.join(on_same)).address == "172.18.0.2"
            assert not network.problems()
            with pytest.raises(FailedPrecondition, match="own overlaps that of same"):
                await node.start("web", "own")
            assert "172.18" not in node.machine.ip("route")
            keeping.cancel()

    node.run_scenario(scenario)


def test_a_udp_client_that_keeps_sending_reaches_each_new_owner_of_a_port(node: Node) -> None:
    def udp(inside: Path, port: int) -> socket.socket:
        made = namespaces.within(inside, lambda: socket.socket(type=socket.SOCK_DGRAM))
        node.sockets.append(made)
        made.bind(("", port))
        made.settimeout(5)
        return made

    async def scenario() -> None:
        async with node.worker() as nets:
            await node.start("first")
            client = udp(node.outside, 0)
            for number in (2, 4):
                client.sendto(b"lost", ("10.9.0.1", 53))
                own = StandaloneEndpoint(hardware_address=f"02:00:00:00:00:0{number}")
                server = udp(await node.start("server", own, ports=(PortBinding("udp", 5353, "", 53),)), 5353)
                client.sendto(b"heard", ("10.9.0.1", 53))
                assert server.recvfrom(9) == (b"heard", ("10.9.0.2", client.getsockname()[1]))
                await nets.leave(id_of("server"))

    node.run_scenario(scenario)


def test_a_container_may_share_a_namespace_or_have_no_link(node: Node) -> None:
    async def scenario() -> None:
        async with node.worker() as nets:
            alone, first = await node.start("alone", "none"), await node.start("first")
            assert "eth" not in node.machine.ip("link", namespace=alone)
            joined = await nets.join(
                id_of("side"), StandaloneSpec("side", endpoints=(StandaloneEndpoint("container:first"),))
            )
            assert (Path(joined.namespace), joined.shares_with) == (first, id_of("first"))
            await nets.leave(id_of("side"))
            assert reaches(node.machine.path, node.address("first"))
            linked = StandaloneSpec("linked", endpoints=(StandaloneEndpoint("bridge", links=("first:one",)),))
            assert f"one:{node.address('first')}" in (await nets.join(id_of("linked"), linked)).linked[0].hosts
            with pytest.raises(FailedPrecondition, match="non running container"):
                await node.start("late", "container:unknown")

    node.run_scenario(scenario)
