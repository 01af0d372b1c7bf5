"""Allocate a service's virtual IP on each of its networks (pure)."""

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import is_addressed_directly
from pyswarm.manager.core.allocator.hosts import NETWORK_FULL_REMEDY, address_for, no_address_reason
from pyswarm.manager.core.allocator.network_usage import networks_being_left, networks_of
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
        address = previous.get(network.id) or _new_address(snapshot, network, spec)
        if not address:
            raise ResourceExhausted(f"service {spec.name}: {no_address_reason(network)}", remedy=NETWORK_FULL_REMEDY)
        addresses.append(VirtualAddress(network.id, address))
    return tuple(addresses)


def with_retained_virtual_ips(snapshot: Snapshot, service: Service, *, stored: Service) -> Service:
    """Keep the `stored` virtual IPs that only the last working version needs, and release them with that version."""
    if not stored.virtual_addresses:
        return service
    own_ids = {reference.network_id for reference in service.spec.task_template.networks}
    retained_ids = {reference.network_id for reference in networks_being_left(snapshot, service)}
    own = [vip for vip in service.virtual_addresses if vip.network_id in own_ids]
    retained = [vip for vip in stored.virtual_addresses if vip.network_id in retained_ids]
    return replace(service, virtual_addresses=(*own, *retained))


def reserved_address(network: Network, service_name: str) -> str:
    """Return the `ipv4_address` that a Compose file has given the service, or ""."""
    return network.subnets[0].aux_addresses.get(virtual_address_key(service_name), "")


def _new_address(snapshot: Snapshot, network: Network, spec: ServiceSpec) -> str:
    reserved = reserved_address(network, spec.name)
    if reserved and not is_addressed_directly(spec) and not snapshot.holder_of(reserved):
        return reserved
    return address_for(snapshot, network, spec.name)
