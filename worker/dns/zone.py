"""The in-memory zone of `pyswarm-names`, indexed so that a query's cost does not depend on its size (pure).

Records are applied incrementally; answers.py resolves queries. Addresses are four bytes, and names are in lower case.
"""

from collections.abc import Collection, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address
from sys import intern
from typing import NamedTuple, TypeVar

from pyswarm.common.values.network_address import derive_ipv6, unmapped_address
from pyswarm.worker.dns import records

K = TypeVar("K")
V = TypeVar("V")

SHORT_ID_LENGTH = 12
CLIENT_CACHE_SIZE = 4_096

CLUSTER_DOMAIN = b".cluster.local"
"""Kubernetes' default domain."""

SLOT_WILDCARD = b"*"
"""As in proto/model/network_views.py, which the server does not import, to stay small."""


class Service(NamedTuple):
    id: str
    stack: str
    names: tuple[bytes, ...]
    """The service's own name comes first."""
    virtual_address: bytes
    ready_aliases: tuple[bytes, ...]
    task_aliases: tuple[bytes, ...]

    @property
    def all_names(self) -> set[bytes]:
        return {*self.names, *self.ready_aliases, *self.task_aliases}


class Endpoint(NamedTuple):
    address: bytes
    container_id: str
    service_id: str
    names: tuple[bytes, ...]
    """The container's own name comes first."""


class Network:
    def __init__(self, record: records.Network) -> None:
        self.services: dict[str, Service] = {}
        self.endpoints: dict[bytes, Endpoint] = {}
        self.services_named: dict[bytes, list[Service]] = {}
        self.endpoints_named: dict[bytes, Endpoint | dict[bytes, Endpoint]] = {}
        """Nearly every name has one endpoint, which is stored directly: a dict for each would dominate memory use."""
        self.service_at: dict[bytes, Service] = {}
        self.serving: dict[str, set[bytes]] = {}
        """Addresses by service id."""
        self.ipv6_of: dict[bytes, bytes] = {}
        """The IPv6 addresses that do not follow from `ipv6_offset`, by IPv4 address. `ipv4_of` is the inverse."""
        self.ipv4_of: dict[bytes, bytes] = {}
        self.reverse_names: dict[bytes, bytes] = {}
        """The task alias that a reverse lookup returns, by address."""
        self.cluster_name_count = 0
        """How many names of services are in `CLUSTER_DOMAIN`."""
        self.wildcard_count = 0
        """How many names of services have a `SLOT_WILDCARD`."""
        self.update_settings(record)

    def update_settings(self, record: records.Network) -> None:
        subnet = IPv4Network(record.subnet)
        self.suffix = b"." + normalize_name(record.name)
        self.is_internal = record.is_internal
        self.span = range(int(subnet.network_address), int(subnet.broadcast_address) + 1)
        self.ipv6_offset: int | None = None
        """What is added to an IPv4 address to get its IPv6 address."""
        if record.subnet6:
            first = derive_ipv6(str(subnet.network_address), subnet=record.subnet, subnet6=record.subnet6)
            self.ipv6_offset = int(IPv6Address(first)) - self.span.start

    def ipv4_address_for(self, address: bytes) -> bytes:
        """Return the IPv4 address in this network that corresponds to an address of either family; empty if none."""
        if address in self.ipv4_of:
            return self.ipv4_of[address]
        number = int.from_bytes(address)
        if len(address) != 4:
            number = -1 if self.ipv6_offset is None else number - self.ipv6_offset
        return number.to_bytes(4) if number in self.span else b""

    def containers_named(self, name: bytes) -> Collection[Endpoint]:
        named = self.endpoints_named.get(name)
        return () if named is None else named.values() if isinstance(named, dict) else (named,)

    def stack_of(self, endpoint: Endpoint) -> str:
        service = self.services.get(endpoint.service_id)
        return service.stack if service is not None else ""


class Client(NamedTuple):
    """A querying container: its networks in the order of their names, and its registration record."""

    networks: tuple[Network, ...]
    stack: str
    registration: records.ClientRegistration

    def is_container_local(self, address: str) -> bool:
        """Whether an address is reachable only from the container: on one of its networks, or its loopback."""
        parsed = unmapped_address(address)
        return (
            parsed.is_loopback or parsed.is_unspecified or any(n.ipv4_address_for(parsed.packed) for n in self.networks)
        )


class Zone:
    def __init__(self) -> None:
        self._networks: dict[str, Network] = {}
        self._endpoints: dict[str, list[tuple[Network, Endpoint]]] = {}
        """By container id."""
        self._registered: dict[str, records.ClientRegistration] = {}
        self._registered_by_address: dict[str, records.ClientRegistration] = {}
        self._clients: dict[str, Client] = {}

    def apply(self, record: records.Record) -> None:
        """Raises ValueError or KeyError for an invalid record."""
        self._clients.clear()
        match record:
            case records.Endpoint():
                self._put_endpoint(self._networks[record.network_id], record)
            case records.Service():
                self._put_service(self._networks[record.network_id], record)
            case records.Network() if record.id in self._networks:
                self._networks[record.id].update_settings(record)
            case records.Network():
                self._networks[record.id] = Network(record)
            case records.Removal():
                self._drop(record)
            case records.ClientRegistration():
                self._unregister(record.container_id)
                self._registered[record.container_id] = self._registered_by_address[record.address] = record
            case records.ClientRemoval():
                self._unregister(record.container_id)

    def client(self, source: str) -> Client | None:
        """Return the client at an address, None if that is on no network of this node."""
        client = self._clients.get(source)
        if client is None and (client := self._find(source)) is not None:
            if len(self._clients) >= CLIENT_CACHE_SIZE:
                self._clients.clear()
            self._clients[source] = client
        return client

    def _find(self, source: str) -> Client | None:
        address = IPv4Address(source).packed
        registration = self._registered_by_address.get(source)
        endpoints = self._endpoints.get(registration.container_id, []) if registration is not None else []
        networks = {network for network, _ in endpoints}
        if not any(endpoint.address == address for _, endpoint in endpoints):
            # It was not registered with this address, or the managers have released the address while it still runs.
            source_network = next(
                (network for network in self._networks.values() if network.ipv4_address_for(address)), None
            )
            if source_network is None:
                return None
            if registration is None and (endpoint := source_network.endpoints.get(address)) is not None:
                registration = self._registered.get(endpoint.container_id)
                endpoints = self._endpoints[endpoint.container_id]
            networks = {source_network, *(network for network, _ in endpoints)}
        return Client(
            tuple(sorted(networks, key=lambda network: network.suffix)),
            max((network.stack_of(endpoint) for network, endpoint in endpoints), default=""),
            registration or records.ClientRegistration("", source),
        )

    def _put_endpoint(self, network: Network, record: records.Endpoint) -> None:
        address = IPv4Address(record.address).packed
        self._drop_endpoint(network, address)
        names = _names([record.name, record.container_id[:SHORT_ID_LENGTH], *record.aliases])
        endpoint = Endpoint(address, record.container_id, intern(record.service_id), names)
        network.endpoints[address] = endpoint
        for alias in record.aliases:
            if alias.endswith(".") and record.service_id:
                network.reverse_names[address] = normalize_name(alias)
        if record.address6:
            address6 = IPv6Address(record.address6).packed
            network.ipv6_of[address], network.ipv4_of[address6] = address6, address
        self._endpoints.setdefault(endpoint.container_id, []).append((network, endpoint))
        for name in names:
            others = network.endpoints_named.setdefault(name, endpoint)
            if isinstance(others, dict):
                others[address] = endpoint
            elif others is not endpoint:
                network.endpoints_named[name] = {others.address: others, address: endpoint}
        if record.is_serving and endpoint.service_id:
            network.serving.setdefault(endpoint.service_id, set()).add(address)

    def _put_service(self, network: Network, record: records.Service) -> None:
        address = IPv4Address(record.virtual_address).packed if record.virtual_address else b""
        _drop_service(network, record.id)
        names, ready, task_aliases = map(
            _names, ([record.name, *record.aliases], record.ready_aliases, record.task_aliases)
        )
        service = Service(record.id, record.stack, names, address, ready, task_aliases)
        network.services[service.id] = service
        if address:
            network.service_at[address] = service
        for name in service.all_names:
            network.services_named.setdefault(name, []).append(service)
            _count_name(network, name, 1)

    def _drop(self, removal: records.Removal) -> None:
        network = self._networks[removal.network_id]
        if removal.address:
            self._drop_endpoint(network, IPv4Address(removal.address).packed)
        elif removal.service_id:
            _drop_service(network, removal.service_id)
        else:
            for endpoint in self._networks.pop(removal.network_id).endpoints.values():
                _remove_from_index(self._endpoints, endpoint.container_id, (network, endpoint))

    def _drop_endpoint(self, network: Network, address: bytes) -> None:
        if (endpoint := network.endpoints.pop(address, None)) is None:
            return
        network.reverse_names.pop(address, None)
        network.ipv4_of.pop(network.ipv6_of.pop(address, b""), None)
        _remove_from_index(self._endpoints, endpoint.container_id, (network, endpoint))
        for name in endpoint.names:
            named = network.endpoints_named[name]
            if isinstance(named, dict) and len(named) > 1:
                del named[address]
            else:
                del network.endpoints_named[name]
        if (serving := network.serving.get(endpoint.service_id)) is not None:
            serving.discard(address)
            if not serving:
                del network.serving[endpoint.service_id]

    def _unregister(self, container_id: str) -> None:
        before = self._registered.pop(container_id, None)
        if before is not None and self._registered_by_address.get(before.address) is before:
            del self._registered_by_address[before.address]


def normalize_name(name: str) -> bytes:
    """Normalize a name for comparison with queries: only ASCII letters are case-insensitive (RFC 4343)."""
    return name.encode(errors="replace").lower().removesuffix(b".")


def _names(names: Sequence[str]) -> tuple[bytes, ...]:
    return tuple(dict.fromkeys(filter(None, map(normalize_name, names))))


def _drop_service(network: Network, id: str) -> None:
    if (service := network.services.pop(id, None)) is None:
        return
    if network.service_at.get(service.virtual_address) is service:
        del network.service_at[service.virtual_address]
    for name in service.all_names:
        _remove_from_index(network.services_named, name, service)
        _count_name(network, name, -1)


def _count_name(network: Network, name: bytes, delta: int) -> None:
    network.cluster_name_count += delta * name.endswith(CLUSTER_DOMAIN)
    network.wildcard_count += delta * (SLOT_WILDCARD in name)


def _remove_from_index(index: dict[K, list[V]], key: K, value: V) -> None:
    index[key].remove(value)
    if not index[key]:
        del index[key]
