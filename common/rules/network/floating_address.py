"""The floating address: which addresses are valid, who holds it, and what is wrong with it (pure).

`update`, `info`, `doctor` and the alert all evaluate the nodes' reports with these functions.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.network_address import is_remote_host_address
from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.networks import FloatingStatus
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import NodeState


def parse_floating_address(text: str) -> str:
    """Return `text` if it is the IPv4 address of a single host. Raises InvalidArgument."""
    remedy = "Give an unused IPv4 address of the nodes' LAN, without a prefix length, such as 192.168.1.50."
    try:
        IPv4Address(text)
    except ValueError:
        raise InvalidArgument(f"the floating address {text!r} is not an IPv4 address", remedy=remedy) from None
    if not is_remote_host_address(text):
        raise InvalidArgument(f"{text} is a multicast, loopback, link-local or reserved address", remedy=remedy)
    return text


def floating_reports(address: str, nodes: Iterable[Node]) -> list[tuple[str, FloatingStatus]]:
    """Return the names and reports of the ready nodes, sorted by name. The reports of other nodes are outdated."""
    reports = [
        (node_name(node), node.floating)
        for node in nodes
        if node.floating is not None and node.floating.address == address and node.status.state is NodeState.READY
    ]
    return sorted(reports, key=lambda report: report[0])


def floating_holders(address: str, nodes: Iterable[Node]) -> list[str]:
    return [name for name, status in floating_reports(address, nodes) if status.is_holder]


def floating_problem(address: str, nodes: Iterable[Node]) -> Problem | None:
    """Return why the address does not reach exactly one node, or None if it does."""
    reports = floating_reports(address, nodes)
    holders = [name for name, status in reports if status.is_holder]
    if len(holders) > 1:
        remedy = "Allow IP protocol 112 (VRRP) between these nodes in every firewall."
        return Problem(f"{len(holders)} nodes hold {address}: {', '.join(holders)}", remedy)
    problems = [(name, status) for name, status in reports if status.problem]
    # A node that is not a candidate explains the least.
    problems.sort(key=lambda report: (not report[1].has_conflict, not report[1].is_holder, not report[1].lan_address))
    for name, status in problems[:1]:
        if not holders:
            return Problem(f"no node holds {address}; node {name}: {status.problem}", status.remedy)
        if status.has_conflict or status.is_holder:
            return Problem(f"node {holders[0]} holds {address}; node {name}: {status.problem}", status.remedy)
    if holders:
        return None
    if reports:
        remedy = "Check `pyswarm node ls`, and /var/log/pyswarm/pyswarm-floating.log on the nodes."
        return Problem(f"no ready node holds {address}", remedy)
    return Problem(
        f"no node holds {address}: the nodes of the routing mesh are down, or there are none",
        "Check `pyswarm node ls`, and Mesh Nodes in `pyswarm info`.",
    )
