"""A node made of network namespaces, between two neighbours that send everything through it.

    lan 10.9.0.2, fd09::2 --- 10.9.0.1, fd09::1  node  10.8.0.1, fd08::1 --- 10.8.0.2, fd08::2 private

The node runs the networking of a worker without a cluster. Containers are namespaces without processes.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Any

from lib.network.firewall_probes import run_in
from lib.network.machine import await_local_address
from lib.network.mesh_machines import ip_batch, set_sysctl
from lib.util.timeouts import eventually

from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.standalone import PortBinding, StandaloneEndpoint, StandaloneSpec
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.network.host.plan import IPV4, IPV6
from pyswarm.worker.network.networks import Networks
from pyswarm.worker.network.standalone.sandbox import port_target_of
from pyswarm.worker.standalone.networks.endpoints import StandaloneNetworks
from pyswarm.worker.standalone.networks.provider import NetworkProvider

NODE, NODE6, LAN, LAN6 = "10.9.0.1", "fd09::1", "10.9.0.2", "fd09::2"
NODE_PRIVATE, PRIVATE, PRIVATE6 = "10.8.0.1", "10.8.0.2", "fd08::2"


def container_id(name: str) -> str:
    return sha256(name.encode()).hexdigest()


def published(port: int, address: str = "") -> tuple[PortBinding, ...]:
    """Return bindings of a container's TCP and UDP port 80."""
    return tuple(PortBinding(protocol, 80, address, port) for protocol in ("tcp", "udp"))


class RoutedNode:
    own: StandaloneNetworks

    def __init__(self, directory: Path) -> None:
        self.paths = NodePaths(directory / "node")
        self.host = directory / "host"
        self.specs: dict[str, StandaloneSpec] = {}
        self._neighbours: list[Path] = []
        namespaces.create_and_run(self.host, lambda: None)
        # A new namespace copies these from the machine that runs the tests.
        for name in ("ip_forward", "conf/all/rp_filter", "conf/default/rp_filter"):
            set_sysctl(self.host, f"ipv4/{name}", 0)
        set_sysctl(self.host, "ipv6/conf/default/accept_dad", 0)
        ip_batch(self.host, "link set lo up")
        self.lan, self.private = self.add_neighbour("lan", 9), self.add_neighbour("private", 8)

    def add_neighbour(self, name: str, number: int, *, behind_bridge: bool = False) -> Path:
        """Return a namespace at 10.NUMBER.0.2 and fd0NUMBER::2, on the node's interface `name`."""
        path = self.host.with_name(name)
        namespaces.create_and_run(path, lambda: None)
        self._neighbours.append(path)
        set_sysctl(path, "ipv6/conf/default/accept_dad", 0)
        port = f"{name}p" if behind_bridge else name
        lines = [f"link add {port} type veth peer name eth0 netns {path}"]
        if behind_bridge:
            lines += [f"link add {name} type bridge", f"link set {port} master {name} up"]
        for namespace, link, last in ((self.host, name, 1), (path, "eth0", 2)):
            lines += [f"address add 10.{number}.0.{last}/24 dev {link}", f"link set {link} up"]
            ip_batch(namespace, *lines, f"address add fd0{number}::{last}/64 dev {link} nodad")
            lines = []
        ip_batch(path, f"route add default via 10.{number}.0.1", f"route add default via fd0{number}::1")
        for namespace, link in ((self.host, port), (self.host, name), (path, "eth0")):
            with namespaces.within(namespace, rtnetlink.RtnetlinkSocket) as connection:
                while not connection.has_carrier(link):
                    pass  # the kernel activates a link asynchronously
        await_local_address(self.host, f"fd0{number}::1")
        await_local_address(path, f"fd0{number}::2")
        return path

    def run(self, scenario: Callable[[], Awaitable[None]]) -> None:
        """Run a coroutine function in the node's namespace."""

        async def bounded() -> None:
            async with asyncio.timeout(120):
                await scenario()

        namespaces.within(self.host, lambda: asyncio.run(bounded()))

    @asynccontextmanager
    async def worker(self, **settings: Any) -> AsyncIterator[StandaloneNetworks]:
        """Run a worker with these settings. It takes over the containers of the previous one."""

        async def ignore_event(*_: object) -> None:
            pass

        node_settings = replace(DEFAULT_SETTINGS, **settings)
        provider = NetworkProvider(self.paths, node_settings, is_in_cluster=False)
        self.own = StandaloneNetworks(self.paths, node_settings, provider, emit=ignore_event)
        self.own.stored_specs = self.specs.values
        async with asyncio.TaskGroup() as group:
            running = group.create_task(provider.run())
            try:
                await self.own.keep_only(list(map(container_id, self.specs)))
                yield self.own
            finally:
                running.cancel()
                await provider.close()

    @property
    def networks(self) -> Networks:
        assert self.own.provider.current is not None, "the first container starts the network"
        return self.own.provider.current

    async def periodic_check(self) -> None:
        await self.networks.host.resync()

    async def wait_for_ruleset_monitor(self) -> None:
        """The first container may start before the monitor does. Only the periodic check repairs an earlier flush."""
        await eventually(lambda: any(task.get_name() == "monitor-ruleset" for task in asyncio.all_tasks()))
        await asyncio.sleep(0)  # the task subscribes in its first step

    async def create_network(self, name: str, **spec: Any) -> None:
        await self.own.catalogue.create(NetworkSpec(name, **spec), ())

    async def start(self, name: str, *networks: str | StandaloneEndpoint, ports: tuple[PortBinding, ...] = ()) -> Path:
        """Return the namespace of a new standalone container."""
        endpoints = tuple(StandaloneEndpoint(each) if isinstance(each, str) else each for each in networks)
        self.specs[name] = await self.own.check(StandaloneSpec(name, endpoints=endpoints, ports=ports))
        return await self.restart(name)

    async def restart(self, name: str) -> Path:
        return Path((await self.own.join(container_id(name), self.specs[name])).namespace)

    def bridge_address(self, name: str, *, ipv6: bool = False) -> str:
        """Return the address of a container's link with the default route, on whichever bridge."""
        address = port_target_of(self.networks.standalone.by_id[container_id(name)], IPV6 if ipv6 else IPV4)
        assert address, f"{name} has no such address"
        return address

    def command(self, *words: str, input: str | None = None) -> str:
        return run_in(self.host, *words, input=input)

    def remove(self) -> None:
        for path in (*self.paths.run.glob("netns/*"), self.paths.overlay_namespace, self.host, *self._neighbours):
            namespaces.remove(path)


@contextmanager
def routed_node(directory: Path) -> Iterator[RoutedNode]:
    node = RoutedNode(directory)
    try:
        yield node
    finally:
        node.remove()
