"""Validate a new floating address against the cluster's nodes and networks (pure). The nodes check the rest."""

from ipaddress import ip_address, ip_network

from pyswarm.common.rules.floating_address import parse_floating_address
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import Network

_REMEDY = "Choose an unused address of the nodes' LAN."


def check_floating_address(snapshot: Snapshot, address: str) -> None:
    """Raise InvalidArgument if the cluster cannot use `address`."""
    parse_floating_address(address)
    for node in snapshot.nodes():
        path = node.description.data_path
        own_addresses = (
            node.status.addr,
            path.address if path is not None else "",
            node.manager_status.addr.rpartition(":")[0] if node.manager_status is not None else "",
        )
        if address in own_addresses and not node.status.has_left:
            raise InvalidArgument(f"{address} is the address of node {node_name(node)}", remedy=_REMEDY)
    for network in snapshot.all(Network):
        for subnet in network.subnets:
            if ip_address(address) in ip_network(subnet.subnet):
                message = f"{address} is in the subnet {subnet.subnet} of network {network.spec.name}"
                raise InvalidArgument(message, remedy=_REMEDY)
