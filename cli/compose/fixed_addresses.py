"""Reserve a service's `ipv4_address` in its network's subnet (pure).

The managers give that address to a single persistent replica, and make it the virtual IP of any other service.
"""

from ipaddress import IPv4Address, IPv4Network

from pyswarm.cli.compose.document import Node, Sequence, Table
from pyswarm.cli.compose.external import is_external
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import (
    nodes_at,
    services_of,
    text_at,
    text_node,
    with_entries,
    with_services,
    without_keys,
)
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.model.networks import virtual_address_key

_KEY = "ipv4_address"


def with_fixed_addresses(tree: Table, stack: str, *, only_persistent: bool = False) -> Table:
    """`only_persistent` leaves out the services without `deploy.persistent`, as Swarm ignores their addresses.

    The parser warns about each address that this leaves in the tree. Raises InvalidStackFile.
    """
    declared = tree.entries.get("networks")
    if not isinstance(declared, Table):
        return tree
    services = {}
    for key, service in services_of(tree).items():
        if (
            not any(nodes_at(service.table, f"networks.*.{_KEY}"))
            or text_at(service.table, "deploy.endpoint_mode") == "dnsrr"
            or (only_persistent and not service.section("deploy").flag("persistent"))
        ):
            continue
        uses, changed = service.section("networks"), {}
        for name in uses.table.entries:
            use, network = uses.section(name), Section(declared, "networks").section(name)
            if (reserved := _with_reservation(network, stack_service_name(stack, key), use)) is not None:
                declared = with_entries(declared, {name: reserved})
                changed[name] = without_keys(use.table, [_KEY])
        services[key] = with_entries(service.table, {"networks": with_entries(uses.table, changed)})
    return with_entries(with_services(tree, services), {"networks": declared}) if services else tree


def _with_reservation(network: Section, service_name: str, use: Section) -> Table | None:
    """Return the network with the address among its auxiliary addresses; None unless the stack defines its subnet."""
    ipam, address = network.section("ipam"), use.text(_KEY)
    configs: list[Node] = list(ipam.items("config"))
    for index, config in enumerate(configs):
        if isinstance(config, Table) and not is_external(network) and _contains(text_at(config, "subnet"), address):
            reservation = {virtual_address_key(service_name): text_node(address, use.table.keys[_KEY])}
            auxiliary = with_entries(Section(config, ipam.name("config")).section("aux_addresses").table, reservation)
            configs[index] = with_entries(config, {"aux_addresses": auxiliary})
            changed = with_entries(ipam.table, {"config": Sequence(tuple(configs), ipam.location)})
            return with_entries(network.table, {"ipam": changed})
    return None


def _contains(subnet: str, address: str) -> bool:
    try:
        return IPv4Address(address) in IPv4Network(subnet, strict=False)
    except ValueError:
        return False  # an IPv6 subnet, or a text that the parser refuses or warns about
