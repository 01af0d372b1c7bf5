"""Allocate a service's virtual IP on each of its networks (pure)."""

from pyswarm.manager.core.allocator.hosts import NETWORK_FULL_REMEDY, address_for, no_address_reason
from pyswarm.manager.core.allocator.network_usage import networks_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import ResourceExhausted
from pyswarm.proto.model.networks import VirtualAddress, virtual_address_key
from pyswarm.proto.model.objects import Network, Service
from pyswarm.proto.model.spec import ServiceSpec


def allocate_virtual_ips(snapshot: Snapshot, spec: ServiceSpec, service: Service | None) -> tuple[VirtualAddress, ...]:
    """Return the virtual IPs of a service with `spec`. It keeps those that it already has on the same networks.

    Raises ResourceExhausted when a network is full.
    """
    if not spec.task_template.networks or spec.endpoint_spec.mode == "dnsrr":
        return ()
    previous = {vip.network_id: vip.address for vip in service.virtual_addresses} if service is not None else {}
    addresses = []
    for network in networks_of(snapshot, spec.task_template):
        address = previous.get(network.id) or _new_address(snapshot, network, spec.name)
        if not address:
            raise ResourceExhausted(f"service {spec.name}: {no_address_reason(network)}", remedy=NETWORK_FULL_REMEDY)
        addresses.append(VirtualAddress(network.id, address))
    return tuple(addresses)


def _new_address(snapshot: Snapshot, network: Network, service_name: str) -> str:
    reserved = network.subnets[0].aux_addresses.get(virtual_address_key(service_name))
    return reserved if reserved and not snapshot.holder_of(reserved) else address_for(snapshot, network, service_name)
