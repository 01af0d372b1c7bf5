"""Resolve a DNS query against the client container's networks (pure).

A name resolves to the first of these that exists: a service of the client's own stack; the service with that full name;
a task of the client's own stack; another stack's alias; a container; one of those with a network's name as suffix. If
several networks have it, the first counts. The server forwards any other name upstream, except for those in
`cluster.local` if a service on the client's networks has a name there.

A ready alias or task alias belongs to its service even while no task has it, and then resolves to NXDOMAIN, as in
Kubernetes.
"""

import re
from collections.abc import Sequence
from itertools import chain
from typing import NamedTuple

from pyswarm.worker.dns import wire
from pyswarm.worker.dns.zone import CLUSTER_DOMAIN, SLOT_WILDCARD, Client, Network, Service, normalize_name

_TASKS = b"tasks."
_REVERSE4, _REVERSE6 = b".in-addr.arpa", b".ip6.arpa"
_SERVICE_PROTOCOLS = (b"_tcp", b"_udp", b"_sctp")
_NUMBER = re.compile(rb"[0-9]+")


class Answer(NamedTuple):
    """The values of the records, unordered. All have the same type and length."""

    code: int = wire.NOERROR
    kind: int = wire.A
    values: Sequence[bytes] = ()


EMPTY = Answer()
"""The name exists but has no record of that type. NXDOMAIN would stop some resolvers from querying other types."""

MISSING = Answer(wire.NXDOMAIN)


class _Match(NamedTuple):
    network: Network
    addresses: list[bytes]
    exists: bool = True
    is_own_stack: bool = False


def decide(client: Client, name: bytes, kind: int) -> Answer | None:
    """Return the answer, or None if the name is not local."""
    match = _resolve(client, name)
    if match is None:
        if name.endswith((_REVERSE4, _REVERSE6)):
            return _reverse_lookup(client, name, kind)
        if name.startswith(b"_") and _is_local_srv_name(client, name):
            return EMPTY
        return MISSING if _is_in_cluster_domain(client, name) else None
    if not match.exists:
        return MISSING
    if kind in (wire.A, wire.ANY):
        return Answer(wire.NOERROR, wire.A, match.addresses)
    if kind == wire.AAAA and (offset := match.network.ipv6_offset) is not None:
        explicit = match.network.ipv6_of
        values = [explicit.get(ipv4) or (int.from_bytes(ipv4) + offset).to_bytes(16) for ipv4 in match.addresses]
        return Answer(wire.NOERROR, kind, values)
    return EMPTY


def strip_search_domain(client: Client, name: bytes, domains: Sequence[bytes]) -> bytes:
    """Return the local name that a resolver expanded to `name` with a search domain, or an empty string."""
    stems = (name[: -len(domain) - 1] for domain in domains if name.endswith(b"." + domain))
    return next((stem for stem in stems if _resolve(client, stem) or _is_in_cluster_domain(client, stem)), b"")


def _is_in_cluster_domain(client: Client, name: bytes) -> bool:
    return name.endswith(CLUSTER_DOMAIN) and any(network.cluster_name_count for network in client.networks)


def _resolve(client: Client, name: bytes) -> _Match | None:
    for alias, linked in client.registration.links:
        if normalize_name(alias) == name and (
            match := _resolve_on(client.networks, normalize_name(linked), client.stack)
        ):
            return match
    if match := _resolve_on(client.networks, name, client.stack):
        return match
    for network in client.networks:
        if name.endswith(network.suffix) and (
            match := _resolve_on((network,), name[: -len(network.suffix)], client.stack)
        ):
            return match
    return None


def _resolve_on(networks: Sequence[Network], name: bytes, stack: str) -> _Match | None:
    service_match = _find_services(networks, name, stack)
    if service_match is not None and service_match[1][0].stack == stack:
        return _match_services(*service_match, name)
    if name.startswith(_TASKS) and (task_services := _find_services(networks, name[len(_TASKS) :], stack)):
        return _Match(task_services[0], _serving_addresses(*task_services))
    # If a slot of the client's own stack has no task, its name must not resolve to another stack's task.
    if slot_match := _slot_services(networks, name, stack):
        network, services = slot_match
        if all(service.stack == stack for service in services):
            own_stack_addresses = [e.address for e in network.containers_named(name) if network.stack_of(e) == stack]
            return _Match(network, own_stack_addresses, exists=bool(own_stack_addresses))
    container_match = _match_containers(networks, name, stack)
    if service_match is None:
        return container_match or (slot_match and _Match(slot_match[0], [], exists=False))
    if container_match and container_match.is_own_stack and name != service_match[1][0].names[0]:
        return container_match
    return _match_services(*service_match, name)


def _match_services(network: Network, services: Sequence[Service], name: bytes) -> _Match:
    """Return the services' addresses. Virtual IPs without a serving task are omitted, unless nothing else is left."""
    addresses: list[bytes] = []
    idle: list[bytes] = []
    exists = False
    for service in services:
        is_own_name = name in service.names
        exists |= is_own_name
        if is_own_name and service.virtual_address:
            (addresses if service.id in network.serving else idle).append(service.virtual_address)
        elif is_own_name or name in service.ready_aliases:
            addresses += network.serving.get(service.id, ())
        else:
            addresses += [e.address for e in network.containers_named(name) if e.service_id == service.id]
    return _Match(network, addresses or idle, exists or bool(addresses))


def _match_containers(networks: Sequence[Network], name: bytes, stack: str) -> _Match | None:
    other_stack_match = None
    for network in networks:
        if endpoints := network.containers_named(name):
            if own_stack_addresses := [e.address for e in endpoints if network.stack_of(e) == stack]:
                return _Match(network, own_stack_addresses, is_own_stack=bool(stack))
            other_stack_match = other_stack_match or _Match(network, [e.address for e in endpoints])
    return other_stack_match


def _slot_services(networks: Sequence[Network], name: bytes, stack: str) -> tuple[Network, list[Service]] | None:
    """Return the services that have a task alias pattern which expands to `name` for some slot number."""
    if not (with_slots := [network for network in networks if network.wildcard_count]):
        return None
    patterns = (name[: number.start()] + SLOT_WILDCARD + name[number.end() :] for number in _NUMBER.finditer(name))
    return next(filter(None, (_find_services(with_slots, pattern, stack) for pattern in patterns)), None)


def _find_services(networks: Sequence[Network], name: bytes, stack: str) -> tuple[Network, list[Service]] | None:
    full_name_match = alias_match = None
    for network in networks:
        if services := network.services_named.get(name):
            if own_stack_services := [service for service in services if service.stack == stack]:
                return network, own_stack_services
            if not full_name_match and (named := [service for service in services if service.names[0] == name]):
                full_name_match = network, named
            alias_match = alias_match or (network, services)
    return full_name_match or alias_match


def _serving_addresses(network: Network, services: Sequence[Service]) -> list[bytes]:
    return list(chain.from_iterable(network.serving.get(service.id, ()) for service in services))


def _is_local_srv_name(client: Client, name: bytes) -> bool:
    """Whether a name is `_port._protocol.NAME` (RFC 2782) for a local NAME. It has no records, and is not forwarded."""
    labels = name.split(b".", 2)
    return len(labels) == 3 and labels[1] in _SERVICE_PROTOCOLS and _resolve(client, labels[2]) is not None


def _reverse_lookup(client: Client, name: bytes, kind: int) -> Answer | None:
    """Answer a reverse lookup in the client's networks with a container, or the service of a virtual IP."""
    queried = _address_in(name)
    for network in client.networks if queried else ():
        if address := network.ipv4_address_for(queried):
            if not (names := _names_at(network, address)):
                return MISSING
            # A name may be too long for a message.
            encoded = filter(None, map(wire.encoded_name, names))
            first = next(encoded, b"") if kind in (wire.PTR, wire.ANY) else b""
            return Answer(wire.NOERROR, wire.PTR, [first]) if first else EMPTY
    return None


def _names_at(network: Network, address: bytes) -> list[bytes]:
    """Return the names of an address, the best first.

    Programs such as etcd and ZooKeeper compare the result with the name in a peer's certificate, so a task alias or a
    name in `cluster.local` is returned as it is, without the network's suffix.
    """
    if (endpoint := network.endpoints.get(address)) is not None:
        names, qualified = endpoint.names, [network.reverse_names[address]] if address in network.reverse_names else []
    elif (service := network.service_at.get(address)) is not None:
        names, qualified = service.names, [name for name in service.names if name.endswith(CLUSTER_DOMAIN)]
    else:
        return []
    return [*qualified, *(name + network.suffix for name in names)]


def _address_in(name: bytes) -> bytes:
    """Return the address encoded in a name under `in-addr.arpa` or `ip6.arpa`, or an empty value."""
    labels = name.split(b".")[-3::-1]
    if name.endswith(_REVERSE4):
        is_address = len(labels) == 4 and all(label.isdigit() and int(label) < 256 for label in labels)
        return bytes(map(int, labels)) if is_address else b""
    is_address = len(labels) == 32 and all(len(label) == 1 and label in b"0123456789abcdef" for label in labels)
    return bytes.fromhex(b"".join(labels).decode()) if is_address else b""
