"""Interpret `--advertise-addr`, and decide when a node's advertise address has changed.

worker/agent/address_watch.py looks for changes, and pyswarmd applies them. The reasons are in
docs/contributing/decisions/changing-addresses.md.
"""

import socket
from collections.abc import Collection, Sequence
from contextlib import suppress

from pyswarm.common.node.addresses import InterfaceAddress, advertise_address, candidates_of, route_source, with_port
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.values.hosts import is_dns_name, without_port
from pyswarm.common.values.network_address import is_public_ipv4, is_remote_host_address, unmapped_address
from pyswarm.proto.errors import InvalidArgument


def advertise_options(
    requested: str, addresses: Sequence[InterfaceAddress], *, managers: Sequence[str] = ()
) -> dict[str, str]:
    """Return pyswarmd's request fields for an address, an interface, a DNS name, or "" for detection.

    The route to `managers` (HOST:PORT) decides between several addresses. May block on DNS. Raises InvalidArgument or
    FailedPrecondition.
    """
    is_interface = any(entry.interface == requested for entry in addresses)
    if is_dns_name(requested) and not is_interface:
        address = advertise_address(_only_address_of(requested, addresses), addresses)
        return {"advertise_addr": address, "advertise_name": requested.lower()}
    address = advertise_address(requested or _source_towards(managers, addresses), addresses)
    if requested and not is_interface:
        return {"advertise_addr": address}
    interface = requested or next(entry.interface for entry in candidates_of(addresses) if entry.address == address)
    return {"advertise_addr": address, "advertise_interface": interface}


def current_address(
    node: NodeRecord, addresses: Sequence[InterfaceAddress], *, resolved: Collection[str], observed: str
) -> str:
    """Return the address that the node should advertise now. In doubt, that is the one it has. Pure.

    `resolved` are the addresses of its DNS name. `observed` is where one of its `nat_observers` sees it connect from.
    """
    local = {entry.address for entry in addresses}
    choices: Collection[str] = ()
    if node.advertise_name:
        choices = resolved if node.advertise_addr in resolved else _usable(resolved, addresses)
    elif node.advertise_interface and node.advertise_addr not in local:
        choices = [entry.address for entry in candidates_of(addresses) if entry.interface == node.advertise_interface]
    elif is_public_ipv4(node.advertise_addr) and is_public_ipv4(observed) and observed not in local:
        choices = [observed]
    return next(iter(choices)) if len(choices) == 1 else node.advertise_addr


def lost_address_warning(node: NodeRecord) -> str:
    """Return a warning if the machine no longer has the address that it advertises, else ""."""
    if not node.advertise_addr or node.advertise_name or node.is_behind_nat or is_assigned(node.advertise_addr):
        return ""
    return (
        f"this node advertises {node.advertise_addr}, which none of its interfaces has. If its address has changed, "
        "run `pyswarm node update --advertise-addr ADDRESS self`."
    )


def moved_managers_remedy(node: NodeRecord) -> str:
    """Return the command for a node that reaches no manager. Its own address may be stale too, unless it follows it."""
    is_fixed = node.advertise_addr and not (node.advertise_name or node.advertise_interface)
    own = f"--advertise-addr OWN_{'PUBLIC_' if node.is_behind_nat else ''}ADDRESS " if is_fixed else ""
    return f"If addresses have changed, run `pyswarm node update {own}--manager-addr MANAGER_ADDRESS self`."


def direct_manager_addresses(node: NodeRecord) -> list[str]:
    """Return where to dial the managers. Behind NAT, the advertised address may not lead back to the node's own."""
    own = {node.node_id: local_manager_address(node, node.port)} if node.is_behind_nat else {}
    return [own.get(manager.node_id, manager.addr) for manager in node.managers]


def local_manager_address(node: NodeRecord, port: int) -> str:
    """Return where this machine reaches its own manager without NAT or DNS."""
    return with_port({"0.0.0.0": "127.0.0.1", "::": "::1"}.get(node.listen_addr, node.listen_addr), port)


def is_assigned(address: str) -> bool:
    """Whether this machine has the IP address. Uses a route lookup: with `ip_nonlocal_bind`, any can be bound."""
    try:
        return unmapped_address(address).is_loopback or route_source(address) == address
    except (OSError, ValueError):  # no route, or a DNS name
        return False


def resolve(host: str) -> list[str]:
    """Return the IP addresses of a host. Blocks. Raises OSError."""
    # A str would load the idna codec.
    return sorted({str(result[4][0]) for result in socket.getaddrinfo(host.encode(), None, type=socket.SOCK_DGRAM)})


def _only_address_of(name: str, addresses: Sequence[InterfaceAddress]) -> str:
    try:
        resolved = resolve(name)
    except OSError as error:
        raise InvalidArgument(
            f'"{name}" is neither an IP address nor an interface, and does not resolve: {error.strerror}',
            remedy="Check the name's DNS record, or give an address or interface that `ip address` lists.",
        ) from error
    if len(usable := _usable(resolved, addresses)) != 1:
        raise InvalidArgument(
            f"{name} resolves to {', '.join(resolved)} on this machine, not to one address that other nodes can reach",
            remedy="Use a name of this machine alone, and check that /etc/hosts does not override it.",
        )
    return usable[0]


def _usable(resolved: Collection[str], addresses: Sequence[InterfaceAddress]) -> list[str]:
    """Return the addresses of a name that could be advertised: this machine's own, else IPv4, else IPv6."""
    own = {entry.address for entry in candidates_of(addresses)}
    ipv6 = [unmapped_address(address) for address in resolved if ":" in address]
    return (
        [address for address in resolved if address in own]
        or [address for address in resolved if is_remote_host_address(address)]
        or [str(ip) for ip in ipv6 if not (ip.is_loopback or ip.is_link_local or ip.is_unspecified)]
    )


def _source_towards(managers: Sequence[str], addresses: Sequence[InterfaceAddress]) -> str:
    """Of several addresses, return the one that the route to a manager uses. Otherwise return ""."""
    candidates = {entry.address for entry in candidates_of(addresses)}
    for manager in managers if len(candidates) > 1 else ():
        with suppress(OSError):  # an unknown name or no route: the next manager may have one
            for address in resolve(without_port(manager)):
                if ":" not in address and (source := route_source(address)) in candidates:
                    return source
    return ""
