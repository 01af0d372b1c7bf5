"""The agent's view of the network: attach a task, open its ports, close them, detach it.

Everything derives from two sets, the attachments (task id -> address, kept in a file so that addresses survive a
restart) and the published ports of running tasks. All kernel work goes through one thread, in order.
"""

import asyncio
import errno
import ipaddress
import socket
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from msgspec import Struct

from pyswarm.proto.codec.name_servers import loopback_resolver
from pyswarm.proto.codec.node_settings.record import NodeSettings
from pyswarm.proto.errors import AlreadyExists, Internal, InvalidArgument
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network import namespaces
from pyswarm.worker.network.addresses import Addresses
from pyswarm.worker.network.conntrack import Conntrack
from pyswarm.worker.network.forwarding import OtherFirewalls
from pyswarm.worker.network.ipam import SUBNETS, choose_subnet, claim, gateway_of
from pyswarm.worker.network.links import Links
from pyswarm.worker.network.nft import PacketFilter
from pyswarm.worker.network.plan import BRIDGE, TABLE, Published, host_link, is_astray, ruleset
from pyswarm.worker.network.routes import Route, routes
from pyswarm.worker.network.views import Changes, Views

log = get_logger(__name__)

T = TypeVar("T")

LOOK_SECONDS = 5.0
"""How often to see whether anybody has changed the machine's rules."""

Ports = Sequence[tuple[str, int, int]]
"""(protocol, published port, target port) of each port a task publishes."""


class Joining(Struct, frozen=True, omit_defaults=True):
    """How a container is joined to its machine.

    `link` is what it calls its link to the gateway; with "" it has its loopback alone, and no address. One that
    `is_apart` meets the node's other containers only at published ports. Unless it `may_call_out`, it only answers.
    """

    link: str = "eth0"
    is_apart: bool = False
    has_ipv6: bool = False
    may_call_out: bool = True


PLAIN = Joining()
"""Of a container without networks."""


class Attachment(Struct, frozen=True):
    """A task's place in the network: its address, the namespace its container joins, the node's address in there."""

    address: str
    namespace: Path
    gateway: str


class NodeNetwork:
    def __init__(
        self,
        *,
        state_file: Path,
        namespaces_directory: Path,
        subnet: str | None = None,
        resolver_file: Path = Path("/etc/resolv.conf"),
    ) -> None:
        self._directory = namespaces_directory
        self._resolver_file = resolver_file
        self._resolver = ""
        """Where on the machine's loopback containers' questions for names are led, by the rules in force."""
        self._is_subnet_set = subnet is not None
        self._subnet = _parsed(subnet) if subnet is not None else SUBNETS[0]
        self._subnets = frozenset({self._subnet})
        """That one, and those from before the setting was another one, for as long as tasks have addresses in them."""
        self._addresses = Addresses(state_file)
        self._published: dict[str, tuple[Published, ...]] = {}
        self._in_force: frozenset[Published] | None = None
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="network")
        self._links: Links | None = None
        self._filter: PacketFilter | None = None
        self._others: OtherFirewalls | None = None
        self._views = Views()
        self._looked_at = 0
        """Which generation of the machine's rules lets containers' packets through."""
        self._conntrack: Conntrack | None = None

    @classmethod
    def of_node(cls, paths: NodePaths, settings: NodeSettings, data_path: DataPath | None = None) -> "NodeNetwork":
        """Return the network of the node at `paths`."""
        return cls(
            state_file=paths.network_file,
            namespaces_directory=paths.run / "netns",
            subnet=settings.subnet or None,
        )

    # -- what the agent calls

    async def start(self, expected: Mapping[str, Ports]) -> None:
        """Make the bridge, keep what belongs to `expected` tasks (their open ports by id), remove what is left over.

        The rules are replaced by ones that hold the same ports, so a restart of the worker interrupts nobody.
        """
        for task_id, ports in expected.items():
            if task_id in self._addresses.held:
                self._published[task_id] = self._at(task_id, ports)
        await self._run(self._set_up)
        present = await self._run(lambda: [p.name for p in self._directory.iterdir()])
        for task_id in sorted({*self._addresses.held, *present} - set(expected)):
            await self.detach(task_id)

    async def keep(self) -> None:
        """Have the rules be there until cancelled: who loads a firewall's own ones anew may remove all others."""
        while True:
            await asyncio.sleep(LOOK_SECONDS)
            try:
                await self._run(self._restore_rules)
            except (Internal, OSError) as error:
                log.warning("the node's rules cannot be looked at or restored now", reason=str(error))

    async def attach(self, task_id: str, joining: Joining = PLAIN) -> Attachment:
        """Give a task its namespace and address; the same ones when asked again."""
        address = self._addresses.held.get(task_id)
        # The subnet may be another one since the machine was started.
        if address is None or self._subnet_of(address) is None:
            address = claim(self._subnet, self._addresses.held)
            self._addresses.give(task_id, address)
        namespace = self._directory / task_id
        try:
            await self._run(lambda: self._wire(task_id, namespace, address))
        except BaseException:
            await self.detach(task_id)
            raise
        return Attachment(address, namespace, gateway_of(self._subnet))

    def address_of(self, task_id: str) -> str:
        """Return an attached task's address."""
        return self._addresses.held[task_id]

    async def publish(self, task_id: str, ports: Ports) -> None:
        """Open a running task's ports. Raises AlreadyExists when another process of the machine uses one."""
        wanted = self._at(task_id, ports)
        if not wanted and not self._published.get(task_id):
            return  # as most tasks: no rule is about them
        open_already = {(p.protocol, p.published_port) for held in self._published.values() for p in held}
        for port in wanted:
            if (port.protocol, port.published_port) not in open_already:
                _probe(port)
        self._published[task_id] = wanted
        await self._run(self._apply_rules)

    async def unpublish(self, task_id: str) -> None:
        """Close a task's ports: no new connection reaches it from now on."""
        if self._published.pop(task_id, ()):
            await self._run(self._apply_rules)

    async def detach(self, task_id: str) -> None:
        """Take a task's namespace, wire and address away; does nothing when it has none."""
        await self.unpublish(task_id)
        await self._run(lambda: self._unwire(task_id))
        self._addresses.take_back(task_id)
        if len(self._subnets) > 1:
            await self._leave_former_subnets()

    async def converge(self, views: Views) -> None:
        """Take note of what the node is told of the mesh."""
        self._views = views

    async def follow(self, views: Views, changes: Changes) -> None:
        """Take note of what has changed of the mesh."""
        self._views = views

    def troubles(self) -> tuple[NetworkTrouble, ...]:
        """Return what keeps published ports from answering on this node."""
        return ()

    async def remove_everything(self) -> None:
        """Leave the node's network as it was before: for a node that leaves its cluster."""
        for task_id in sorted(self._addresses.held):
            await self.detach(task_id)
        await self._run(self._tear_down)

    async def close(self) -> None:
        """Let go of the kernel's doors; what was set up stays."""
        await self._run(self._close_doors)
        self._thread.shutdown()
        self._addresses.close()

    def _at(self, task_id: str, ports: Ports) -> tuple[Published, ...]:
        address = self._addresses.held[task_id]
        return tuple(Published(protocol, outside, address, inside) for protocol, outside, inside in ports)

    def _subnet_of(self, address: str) -> ipaddress.IPv4Network | None:
        """Return the subnet of the bridge that an address is in, the present one before others."""
        found = (s for s in (self._subnet, *self._subnets) if ipaddress.IPv4Address(address) in s)
        return next(found, None)

    async def _leave_former_subnets(self) -> None:
        """Give those up that no task has an address in any more: the machine may have another use for them."""
        used = {self._subnet, *(self._subnet_of(address) for address in self._addresses.held.values())}
        if former := self._subnets - used:
            await self._run(lambda: self._leave(former))

    # -- in the network thread

    def _set_up(self) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        self._links, self._filter, self._conntrack = Links(), PacketFilter(), Conntrack()
        self._others = OtherFirewalls(self._filter)
        if not self._is_subnet_set:
            self._subnet = _subnet_beside(routes())
        self._links.ensure_bridge(gateway_of(self._subnet), self._subnet.prefixlen)
        self._subnets = frozenset(route.network for route in routes() if route.link == BRIDGE) | {self._subnet}
        self._others.let_through()
        self._apply_rules()

    def _wire(self, task_id: str, namespace: Path, address: str) -> None:
        assert self._links is not None, "start comes first"
        subnet = self._subnet_of(address)
        assert subnet is not None, "an address is claimed in the present subnet"
        self._links.wire(host_link(task_id), namespace, address, subnet.prefixlen, gateway_of(subnet))

    def _unwire(self, task_id: str) -> None:
        assert self._links is not None, "start comes first"
        self._links.cut(host_link(task_id))
        namespaces.remove(self._directory / task_id)

    def _leave(self, subnets: frozenset[ipaddress.IPv4Network]) -> None:
        assert self._links is not None, "start comes first"
        for subnet in subnets:
            self._links.take_from_bridge(gateway_of(subnet), subnet.prefixlen)
            log.info("containers have left the subnet they had before", subnet=subnet)
        self._subnets -= subnets
        self._in_force = None
        self._apply_rules()

    def _apply_rules(self) -> None:
        assert self._filter is not None, "start comes first"
        published = frozenset(port for held in self._published.values() for port in held)
        resolver = self._machines_resolver()
        if published != self._in_force or resolver != self._resolver:
            self._filter.run(ruleset(self._subnets, published, resolver=resolver))
            before, self._in_force, self._resolver = self._in_force or frozenset(), published, resolver
            self._mend_conversations(published, {p.published_port for p in published ^ before if p.protocol == "udp"})

    def _machines_resolver(self) -> str:
        try:
            return loopback_resolver(self._resolver_file.read_text(errors="replace"))
        except FileNotFoundError:
            return ""

    def _restore_rules(self) -> None:
        assert self._filter is not None, "start comes first"
        assert self._others is not None, "start comes first"
        if self._in_force is None:
            return
        self._apply_rules()  # the machine may ask another resolver by now
        generation = self._filter.generation()
        if generation == self._looked_at:
            return
        if f"table ip {TABLE}" not in self._filter.run("list tables ip").splitlines():
            log.warning("somebody has removed the node's rules: they are set up again")
            self._in_force = None
            self._apply_rules()
        self._others.let_through()
        self._looked_at = generation

    def _mend_conversations(self, published: frozenset[Published], ports: set[int]) -> None:
        """Have those who talk to `ports` over UDP be dealt to a task anew, unless theirs is still there."""
        assert self._conntrack is not None, "start comes first"
        for port in sorted(ports):
            found = self._conntrack.conversations(port)
            here = {address for address in {c.address for c in found} if _is_own(address)}
            for conversation in found:
                if is_astray(conversation, published, self._subnets, here):
                    self._conntrack.forget(conversation)

    def _tear_down(self) -> None:
        assert self._links is not None, "start comes first"
        assert self._filter is not None, "start comes first"
        assert self._others is not None, "start comes first"
        self._filter.run(f"add table ip {TABLE}\ndelete table ip {TABLE}\n")
        self._in_force = None
        self._others.let_through_no_more()
        self._links.cut(BRIDGE)
        self._addresses.remove()

    def _close_doors(self) -> None:
        if self._links is not None:
            self._links.close()
        if self._filter is not None:
            self._filter.close()
        if self._conntrack is not None:
            self._conntrack.close()

    async def _run(self, do: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, do)


def _parsed(subnet: str) -> ipaddress.IPv4Network:
    try:
        return ipaddress.IPv4Network(subnet)
    except ValueError as error:
        raise InvalidArgument(
            f"config.toml: the network's subnet cannot be {subnet!r}: {error}", remedy='Write subnet = "10.230.0.0/16".'
        ) from error


def _subnet_beside(present: Sequence[Route]) -> ipaddress.IPv4Network:
    own = next((route.network for route in present if route.link == BRIDGE), None)
    subnet = choose_subnet(own, [route.network for route in present])
    if subnet != SUBNETS[0]:
        log.info("containers have another subnet: the machine has a route into the usual one", subnet=subnet)
    return subnet


def _probe(port: Published) -> None:
    """Raise AlreadyExists when a process of this machine listens on the port."""
    kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
    with socket.socket(socket.AF_INET, kind) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("0.0.0.0", port.published_port))
        except OSError as error:
            raise AlreadyExists(
                f"port {port.published_port}/{port.protocol} is in use on this node: {error.strerror}",
                remedy="Stop what uses it, or publish another port.",
            ) from error


def _is_own(address: str) -> bool:
    """Whether an address is one of this machine's: only those can be bound."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise
            return False
    return True
