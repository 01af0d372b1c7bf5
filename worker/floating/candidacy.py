"""Decide whether this node can hold the floating address, and from which of its addresses it speaks VRRP (no I/O)."""

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv4Interface
from typing import Final, NamedTuple

from pyswarm.common.node.addresses import FLOATING_LABEL, InterfaceAddress, candidates_of
from pyswarm.common.values.system_packages import install_advice
from pyswarm.proto.model.networks import FloatingStatus

_CHOOSE_ANOTHER: Final = "Choose an unused address of the nodes' LAN."


class LocalAddress(NamedTuple):
    """`label` is the name of the link, unless the address has a label of its own."""

    link: int
    label: str
    interface: IPv4Interface


def candidacy(
    address: str, local_addresses: Sequence[LocalAddress], *, has_keepalived: bool, routed_from: str = ""
) -> FloatingStatus:
    """Return the node's status as far as its addresses determine it.

    `routed_from` is the node's data address if a hook routes the floating address to it, which then needs no LAN.
    """
    floating = IPv4Address(address)
    lan_address = ""
    for _, label, interface in local_addresses:
        if label == FLOATING_LABEL or floating not in interface.network:
            continue
        subnet = interface.network
        if floating == interface.ip:
            problem = f"{address} is this node's own address on {label}"
            return FloatingStatus(address, has_conflict=True, problem=problem, remedy=_CHOOSE_ANOTHER)
        if not candidates_of([InterfaceAddress(label, str(interface.ip))]):
            problem = f"{address} is in the subnet {subnet} of the container bridge {label}"
            return FloatingStatus(address, problem=problem, remedy=_CHOOSE_ANOTHER)
        if floating in (subnet.network_address, subnet.broadcast_address):
            problem = f"{address} is the network or broadcast address of {subnet}"
            return FloatingStatus(address, problem=problem, remedy=_CHOOSE_ANOTHER)
        lan_address = lan_address or str(interface.ip)
    if not lan_address and any(str(entry.interface.ip) == routed_from for entry in local_addresses):
        lan_address = routed_from
    if not lan_address:
        remedy = f"{_CHOOSE_ANOTHER} If a provider routes this one, set network.floating-address-hook in config.toml."
        return FloatingStatus(address, problem=f"{address} is not in the subnet of any interface", remedy=remedy)
    if not has_keepalived:
        return FloatingStatus(
            address, problem="keepalived is not installed", remedy=f"Run {install_advice('keepalived')}."
        )
    return FloatingStatus(address, lan_address, is_holder=is_held(address, local_addresses))


def lan_interfaces(local_addresses: Sequence[LocalAddress]) -> tuple[str, ...]:
    return tuple(
        str(interface)
        for _, label, interface in local_addresses
        if label != FLOATING_LABEL and candidates_of([InterfaceAddress(label, str(interface.ip))])
    )


def is_held(address: str, local_addresses: Sequence[LocalAddress]) -> bool:
    return any(entry.label == FLOATING_LABEL and str(entry.interface.ip) == address for entry in local_addresses)
