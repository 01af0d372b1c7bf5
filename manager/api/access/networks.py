"""Which settings of a new network need an admin (pure).

A test fails if a field is missing from `NETWORK_FIELDS`, as for services (elevation.py).
"""

from collections.abc import Iterator
from ipaddress import ip_network
from typing import Final

from pyswarm.common.specs.refusals import Refusal
from pyswarm.common.values.subnets import parse_subnet
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.core.allocator.subnets import overlaps_nodes
from pyswarm.manager.core.operations.networks import SUPPORTED_OPTIONS
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import BRIDGE, OVERLAY, NetworkSpec
from pyswarm.proto.model.objects import Network

NETWORK_FIELDS: Final = {
    "ordinary": ("name", "labels", "internal", "attachable", "ipv6", "config_only"),
    "checked": ("driver", "options", "ipam_options", "subnets", "config_from"),
}

_PRIVATE_SUBNETS: Final = tuple(
    map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"))
)
_SUBNET_REMEDY: Final = "Leave the subnet out: the cluster chooses a free one."


def network_refusals(rights: Rights, snapshot: Snapshot, spec: NetworkSpec) -> Iterator[Refusal]:
    """Yield the reasons why an operator may not create this network. Its name and stack are checked elsewhere."""
    for field, message, remedy in _findings(rights, snapshot, spec):
        yield Refusal("network", spec.name, field, message, remedy)


def _findings(rights: Rights, snapshot: Snapshot, spec: NetworkSpec) -> Iterator[tuple[str, str, str]]:
    if spec.driver not in ("", OVERLAY, BRIDGE):
        yield "driver", f"the driver {spec.driver} needs an admin", "Use overlay or bridge."
    for field, names in (("options", spec.options.keys() - SUPPORTED_OPTIONS), ("ipam_options", spec.ipam_options)):
        for name in sorted(names):
            yield field, f"the option {name} needs an admin", "Remove the option: it has no effect."
    if rights.scope is not None and spec.config_from:
        base = snapshot.named(Network, spec.config_from) or snapshot.find(Network, spec.config_from)
        if base is None or not rights.can_see(base):
            yield "config_from", f"network {spec.config_from} was not found in your stacks", "Leave it out."
    for config in spec.subnets:
        subnet = parse_subnet(config.subnet)
        if rights.scope is not None:
            yield "subnets", f"choosing the subnet {subnet} needs a user who is not limited to stacks", _SUBNET_REMEDY
        elif overlaps_nodes(snapshot, subnet) or not any(
            private.overlaps(subnet) and private.prefixlen <= subnet.prefixlen for private in _PRIVATE_SUBNETS
        ):
            message = f"the subnet {subnet} is public or used by a node, could divert traffic, and needs an admin"
            yield "subnets", message, _SUBNET_REMEDY
