"""Create the proxy's overlay network, attach services to it, and switch its encryption (pure).

The network has a fixed id, by which the dispatcher and the agents recognize it: they publish no names on it, and let
only the tasks of the service `PROXY_NAME` open connections. It is removed like any other network.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.allocator.network_usage import may_still_run, tasks_on
from pyswarm.manager.core.allocator.subnets import SubnetAllocator
from pyswarm.manager.core.tasks.network_support import NetworkRequirement, why_unsupported
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from pyswarm.proto.model.networks import ENCRYPTED_OPTION, HOST, NONE, PROXY_NETWORK_ID, NetworkReference, NetworkSpec
from pyswarm.proto.model.objects import Network, Service
from pyswarm.proto.model.routes import PROXY_NAME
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


def _check_nodes_can_encrypt(snapshot: Snapshot) -> None:
    node_ids = {task.node_id for task in tasks_on(snapshot, PROXY_NETWORK_ID) if may_still_run(snapshot, task)}
    for node in map(snapshot.node, sorted(node_ids)):
        if node is not None and (reason := why_unsupported(node, NetworkRequirement.ENCRYPTION)):
            name = node.description.hostname or node.id
            raise FailedPrecondition(
                f"the proxy's network cannot be encrypted, because it has tasks on node {name}: {reason}",
                remedy="Install WireGuard's kernel module there and restart pyswarmd, or move the tasks: "
                f"`pyswarm node update --availability drain {name}`.",
            )
