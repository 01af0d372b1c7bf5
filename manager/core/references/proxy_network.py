"""Create the proxy's overlay network, attach services to it, and switch its encryption (pure).

The network has a fixed id, by which the dispatcher and the agents recognize it: they publish no names on it, and let
only the tasks of the service `PROXY_NAME` open connections. It is removed like any other network.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.allocator.network_usage import may_still_run, tasks_on
from pyswarm.manager.core.allocator.subnets import SubnetAllocator
from pyswarm.manager.core.tasks.managed_objects import is_managed
from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.core.tasks.network_support import NetworkRequirement, why_unsupported
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.kinds import YES, name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from pyswarm.proto.model.networks import ENCRYPTED_OPTION, HOST, NONE, PROXY_NETWORK_ID, NetworkReference, NetworkSpec
from pyswarm.proto.model.objects import Network, Service
from pyswarm.proto.model.routes import PROXY_NAME, Proxy, ProxySpec
from pyswarm.proto.model.spec import ServiceSpec

PREFIX_LENGTH: Final = 16
"""Room for 1,000 services with a virtual IP and 64 tasks each."""

PROXY_NETWORK: Final = NetworkReference(PROXY_NETWORK_ID, PROXY_NAME)


def ensure_proxy_network(snapshot: Snapshot, *, is_encrypted: bool) -> tuple[Change, ...]:
    """Return the change, if one is needed, that creates the network, undoes its removal or switches its encryption.

    A switch keeps all addresses, tasks and connections. Raises AlreadyExists if a user's network has the name,
    ResourceExhausted if no subnet is left, and FailedPrecondition if a node on the network cannot encrypt.
    """
    existing = snapshot.named(Network, PROXY_NAME)
    if existing is not None and existing.id != PROXY_NETWORK_ID:
        raise AlreadyExists(
            f"routes need the network name {PROXY_NAME}, which another network has",
            remedy=f"Move its services to another network, then remove it: `pyswarm network rm {PROXY_NAME}`.",
        )
    spec = NetworkSpec(name=PROXY_NAME, options={ENCRYPTED_OPTION: ""} if is_encrypted else {})
    network = snapshot.find(Network, PROXY_NETWORK_ID)
    if network is None:
        allocation = SubnetAllocator(snapshot).allocate_large(spec, prefix_length=PREFIX_LENGTH)
        return (Create(Network(PROXY_NETWORK_ID, spec=spec, subnets=allocation.subnets, vni=allocation.vni)),)
    if is_encrypted and not network.spec.is_encrypted:
        _check_nodes_can_encrypt(snapshot)
    desired = replace(network, spec=spec, is_going=False)
    return () if desired == network else (Update(desired),)


def with_proxy_network(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec whose own networks are resolved, with the proxy's network after them. Raises InvalidArgument."""
    template = without_proxy_network(spec).task_template
    for reference in template.networks:
        if reference.network_id in (HOST, NONE):
            raise InvalidArgument(
                f"service {spec.name}: the proxy cannot reach tasks on the network {reference.network_id}",
                remedy="Use another network, or remove the service's routes.",
            )
    return replace(spec, task_template=replace(template, networks=(*template.networks, PROXY_NETWORK)))


def without_proxy_network(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with only the user's networks. Docker's clients send a network's id in place of its name."""
    template = spec.task_template
    own = tuple(ref for ref in template.networks if PROXY_NETWORK_ID not in (ref.network_id, ref.network_name))
    return spec if own == template.networks else replace(spec, task_template=replace(template, networks=own))


def attached_services(snapshot: Snapshot) -> list[Service]:
    """Return the users' services on the network, including those that no longer have a route."""
    return [s for s in snapshot.found_by(Service, "network", PROXY_NETWORK_ID) if s.spec.name != PROXY_NAME]


def backend_address(service: Service) -> str:
    """Return the virtual IP at which the proxy reaches a service, or "" if it has none."""
    return next((vip.address for vip in service.virtual_addresses if vip.network_id == PROXY_NETWORK_ID), "")


def has_routes(snapshot: Snapshot) -> bool:
    return bool(snapshot.ids_by(Service, "routed", YES))


def has_routes_after(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> bool:
    """Return whether the cluster has a route once these specs are written."""
    names = {name_key(spec.name) for spec in specs}
    return any(spec.endpoint_spec.routes for spec in specs) or any(
        name_key(service.spec.name) not in names for service in routed_services(snapshot)
    )


def routed_services(snapshot: Snapshot) -> tuple[Service, ...]:
    return snapshot.found_by(Service, "routed", YES)


def proxy_settings(snapshot: Snapshot) -> ProxySpec:
    """Return what `proxy update` has set, without defaults."""
    proxy = snapshot.find(Proxy, PROXY_NAME)
    return ProxySpec() if proxy is None else proxy.spec


def joins_proxy_network(spec: ServiceSpec) -> bool:
    return bool(spec.endpoint_spec.routes) or is_managed(spec)


def as_requested(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec without the network that the managers add to it."""
    is_attached = joins_proxy_network(spec) or PROXY_NETWORK in spec.task_template.networks
    return without_proxy_network(spec) if is_attached else spec


def with_requested_specs(service: Service) -> Service:
    """Return a service as the API shows it: clients compare its specs with their files, and send them back."""
    spec, previous = as_requested(service.spec), service.previous_spec and as_requested(service.previous_spec)
    is_same = spec is service.spec and previous is service.previous_spec
    return service if is_same else replace(service, spec=spec, previous_spec=previous)


def prepare_proxy_network(snapshot: Snapshot, specs: Iterable[ServiceSpec]) -> tuple[Snapshot, tuple[Change, ...]]:
    """Create the proxy's network if a spec needs it. Return the snapshot with these changes, and the changes."""
    if not any(spec.endpoint_spec.routes for spec in specs):
        return snapshot, ()
    changes = ensure_proxy_network(snapshot, is_encrypted=proxy_settings(snapshot).is_encrypted)
    return snapshot.with_changes(changes, version=snapshot.version + 1) if changes else snapshot, changes


def _check_nodes_can_encrypt(snapshot: Snapshot) -> None:
    node_ids = {task.node_id for task in tasks_on(snapshot, PROXY_NETWORK_ID) if may_still_run(snapshot, task)}
    for node in map(snapshot.node, sorted(node_ids)):
        if node is not None and (reason := why_unsupported(node, NetworkRequirement.ENCRYPTION)):
            name = node_reference(snapshot, node.id)
            raise FailedPrecondition(
                f"the proxy's network cannot be encrypted, because it has tasks on node {name}: {reason}",
                remedy="Install WireGuard's kernel module there and restart pyswarmd, or move the tasks: "
                f"`pyswarm node update --availability drain {name}`.",
            )
