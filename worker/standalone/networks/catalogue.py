"""This node's local networks: `bridge`, `host`, `none`, and one file for each user-defined network.

A network exists in the kernel only while it has containers; that is decided elsewhere.
"""

import asyncio
import os
import socket
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network
from pathlib import Path

from msgspec import DecodeError, json
from msgspec.structs import replace

from pyswarm.common.atomic_file import Sync, open_atomic, sync_directory
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.shown_ids import built_in_id
from pyswarm.common.log import get_logger
from pyswarm.common.node_config.docker_checks import AddressPool
from pyswarm.common.stored_paths import list_matching
from pyswarm.common.validation.network import validate_network
from pyswarm.common.values.standalone_ids import STANDALONE_ID_CHARACTERS
from pyswarm.common.values.subnets import AnySubnet, parse_subnet
from pyswarm.proto.errors import AlreadyExists, InvalidArgument
from pyswarm.proto.model.networks import BRIDGE, HOST, NONE, NetworkSpec, Subnet
from pyswarm.proto.model.objects import Network
from pyswarm.worker.kernel.routes import routes
from pyswarm.worker.network.host import ipam
from pyswarm.worker.network.host.plan import BRIDGE as BRIDGE_LINK
from pyswarm.worker.standalone.networks.driver_options import NAME_OPTION, check_network_options, ignored_options
from pyswarm.worker.standalone.networks.subnets import allocate_subnets

log = get_logger(__name__)

_BUILT_IN = {
    name: Network(built_in_id(name), spec=NetworkSpec(name, driver=driver))
    for name, driver in ((BRIDGE, BRIDGE), (HOST, HOST), (NONE, "null"))
}


class Catalogue:
    """`bridge_subnet` and `pools` are from config.toml. The caller creates and removes one network at a time."""

    def __init__(self, directory: Path, bridge_subnet: str, pools: Sequence[AddressPool] = ()) -> None:
        self._pools = pools
        self._directory = directory
        self._bridge_subnet = bridge_subnet
        self._by_id = {network.id: network for network in (*_BUILT_IN.values(), *_read(directory))}
        self._by_name = {network.spec.name.casefold(): network for network in self._by_id.values()}

    def all(self) -> list[Network]:
        """Return the networks by name, as clients see them."""
        return [self.for_clients(network) for _, network in sorted(self._by_name.items())]

    def for_clients(self, network: Network) -> Network:
        """Return a network as clients see it. The subnet of `bridge` is read from the kernel."""
        if network.spec.name != BRIDGE:
            return network
        subnet = self._default_bridge_subnet()
        return replace(network, subnets=(Subnet(str(subnet), gateway=ipam.gateway_of(subnet)),))

    def named(self, text: str) -> Network | None:
        """Return the network with that id or name."""
        return self._by_id.get(text) or self._by_name.get(text.casefold())

    def find(self, text: str) -> Network | None:
        """Like `named`, but also matches an id prefix. Raises InvalidArgument if several match."""
        if (network := self.named(text)) is not None:
            return network
        matches = [network for id, network in self._by_id.items() if text and id.startswith(text)]
        if len(matches) > 1:
            raise InvalidArgument(
                f"network {text} is ambiguous ({len(matches)} matches found based on ID prefix)",
                remedy="Use a longer ID prefix, or the name.",
            )
        return matches[0] if matches else None

    async def create(self, spec: NetworkSpec, cluster_networks: Iterable[Network]) -> tuple[Network, list[str]]:
        """Return the new network and warnings. Raises InvalidArgument, AlreadyExists, or `allocate_subnets`' errors."""
        spec = replace(spec, driver=spec.driver or BRIDGE)
        _validate_spec(spec)
        others = [*self.all(), *cluster_networks]
        if any(other.spec.name.casefold() == spec.name.casefold() for other in others):
            raise AlreadyExists(
                f"network with name {spec.name} already exists",
                remedy=f"Choose another name, or remove it first: `pyswarm network rm {spec.name}`.",
            )
        _check_bridge_name(spec, self._by_id.values())
        taken: dict[AnySubnet, str] = {ipam.SUBNET6: BRIDGE}
        taken |= {parse_subnet(subnet.subnet): other.spec.name for other in others for subnet in other.subnets}
        id, now = os.urandom(STANDALONE_ID_CHARACTERS // 2).hex(), SYSTEM_CLOCK.now()
        subnets = allocate_subnets(
            spec, id, taken=taken, routed=[route.network for route in routes()], pools=self._pools
        )
        network = Network(id, created_at=now, updated_at=now, spec=spec, subnets=subnets)
        await asyncio.to_thread(self._write, network)
        self._by_id[id] = self._by_name[spec.name.casefold()] = network
        ignored = ignored_options(spec)
        warning = f"network {spec.name}: these options are stored but have no effect: {', '.join(ignored)}"
        return network, [warning] if ignored else []

    async def remove(self, network: Network) -> None:
        (self._directory / f"{network.id}.json").unlink(missing_ok=True)
        del self._by_id[network.id], self._by_name[network.spec.name.casefold()]
        await asyncio.to_thread(sync_directory, self._directory)

    def _default_bridge_subnet(self) -> IPv4Network:
        if self._bridge_subnet:
            return IPv4Network(self._bridge_subnet)
        host_routes = routes()
        current = next((route.network for route in host_routes if route.link == BRIDGE_LINK), None)
        return ipam.choose_subnet(current, [route.network for route in host_routes])

    def _write(self, network: Network) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        path, temporary = self._directory / f"{network.id}.json", self._directory / "network.new"
        with open_atomic(path, sync=Sync.FULL, temporary=temporary) as file:
            file.write(json.encode(network))
        sync_directory(self._directory.parent)


def _validate_spec(spec: NetworkSpec) -> None:
    if spec.driver != BRIDGE:
        raise InvalidArgument(
            f"the network driver {spec.driver!r} is not supported for a node-local network",
            remedy="Use bridge, or overlay in a cluster.",
        )
    if spec.config_only or spec.config_from:
        raise InvalidArgument(
            "configuration networks are not supported for a node-local network",
            remedy="Set subnets and options on the network itself.",
        )
    validate_network(spec, is_node_local=True)
    check_network_options(spec.options)


def _check_bridge_name(spec: NetworkSpec, others: Iterable[Network]) -> None:
    if not (name := spec.options.get(NAME_OPTION)):
        return
    owners = [f"network {other.spec.name}" for other in others if other.spec.options.get(NAME_OPTION) == name]
    owners += ["an interface of this host" for _, existing in socket.if_nameindex() if existing == name]
    if owners:
        raise AlreadyExists(
            f"cannot create network {spec.name}: the bridge name {name} is in use by {owners[0]}",
            remedy=f"Choose another value for {NAME_OPTION}; existing bridges are not adopted.",
        )


def _read(directory: Path) -> list[Network]:
    networks = []
    for file in sorted(list_matching(directory, "*.json")):
        try:
            networks.append(json.decode(file.read_bytes(), type=Network))
        except DecodeError as error:
            log.error("a network's file is damaged: remove it, and create the network again", file=file, error=error)
    return networks
