"""Warn about an `ipv4_address` that is not the container's own address, as it is under Compose (pure)."""

from collections.abc import Iterable, Iterator, Sequence

from pyswarm.common.rules.persistence import is_addressed_directly, keeps_identity
from pyswarm.proto.model.networks import NetworkSpec, virtual_address_key
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec

_CONDITION = "only a single persistent replica that updates stop-first has that address itself"


def virtual_address_warnings(
    specs: Iterable[ServiceSpec], networks: Sequence[NetworkSpec], deployed: Iterable[Service]
) -> Iterator[str]:
    by_name = {service.spec.name: service for service in deployed}
    subnets = [subnet for network in networks for subnet in network.subnets]
    for spec in specs:
        addresses = filter(None, (subnet.aux_addresses.get(virtual_address_key(spec.name)) for subnet in subnets))
        yield from filter(None, (_warning(spec, address, by_name.get(spec.name)) for address in addresses))


def _warning(spec: ServiceSpec, address: str, deployed: Service | None) -> str:
    """The managers decide whether the address is a virtual IP when they create the service."""
    virtual = f"{address} is the virtual IP of {spec.name}, so its program cannot bind it"
    if deployed is None:
        return "" if is_addressed_directly(spec) else f"{virtual}: {_CONDITION}"
    if all(vip.address != address for vip in deployed.virtual_addresses):
        return "" if keeps_identity(spec) else f"the next tasks of {spec.name} do not get {address}: {_CONDITION}"
    if is_addressed_directly(spec):
        return f"{virtual}: it was deployed that way, and stays so until its stack is removed and deployed again"
    return f"{virtual}: {_CONDITION}"
