"""Warn about an `ipv4_address` that is a virtual IP, and not the container's own address as under Compose (pure)."""

from collections.abc import Iterable, Sequence

from pyswarm.common.rules.persistence import is_addressed_directly
from pyswarm.proto.model.networks import NetworkSpec, virtual_address_key
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec


def virtual_address_warnings(
    specs: Iterable[ServiceSpec], networks: Sequence[NetworkSpec], deployed: Iterable[Service]
) -> list[str]:
    virtual_ips = {(service.spec.name, vip.address) for service in deployed for vip in service.virtual_addresses}
    subnets = [subnet for network in networks for subnet in network.subnets]
    warnings = []
    for spec in specs:
        for address in filter(None, (subnet.aux_addresses.get(virtual_address_key(spec.name)) for subnet in subnets)):
            if not is_addressed_directly(spec):
                cause = "only a single replica that updates stop-first has that address itself"
            elif (spec.name, address) in virtual_ips:
                cause = "it was deployed that way, and stays so until its stack is removed and deployed again"
            else:
                continue
            warnings.append(f"{address} is the virtual IP of {spec.name}, so its program cannot bind it: {cause}")
    return warnings
