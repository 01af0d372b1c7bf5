"""The view of a network that is sent to the nodes attached to it: settings, endpoints, services and peers (pure).

All of it is derived from stored objects. Incremental updates are in network_table.py, published ports in mesh.py,
and the names of tasks in task_names.py.
"""

from collections.abc import Iterator
from operator import attrgetter

from msgspec import Struct

from pyswarm.common.rules.tasks.served_ports import routed_ports
from pyswarm.common.rules.tasks.slot_health import is_ready
from pyswarm.manager.core.allocator.network_usage import networks_being_left
from pyswarm.manager.core.dispatcher.networks.task_names import (
    NAME_MAX,
    alias_patterns,
    container_name,
    host_aliases,
    is_waiting,
    own_aliases,
    shared_aliases,
)
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.removals import is_superseded, replica_addresses, waiting_revision
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.network_views import Endpoint, NetworkService, NetworkSettings, NetworkViewUpdate, Peer
from pyswarm.proto.model.networks import BRIDGE, MTU_OPTION, PROXY_NETWORK_ID, NetworkReference
from pyswarm.proto.model.objects import Attachment, Network, Node, Revision, Service, Task
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.states import TaskState

SlotId = tuple[str, int | str]
"""A service's id, and a slot's number or, for a global service, its node's id."""


class TaskEndpoint(Struct, frozen=True, gc=False):
    """The leader's compact form of a task's `Endpoint`: it shares its parts with the store, and so omits the name."""

    address: str
    node_number: int
    task_id: str
    service_name: str
    slot: int | str
    """For a task of a global service, the id of its node."""
    aliases: tuple[str, ...]
    service_id: str
    is_serving: bool

    def to_endpoint(self) -> Endpoint:
        name = container_name(self.service_name, self.slot, self.task_id)
        return Endpoint(
            self.address,
            self.node_number,
            self.task_id,
            name,
            self.aliases,
            self.service_id,
            self.is_serving,
            is_proxy=self.service_name == PROXY_NAME,
        )


def full_network_update(snapshot: Snapshot, network: Network) -> NetworkViewUpdate:
    """Return the complete state of a network. The cost is proportional to the number of its services' tasks."""
    on_nodes = [*_tasks_on(snapshot, network.id), *_attachments_on(snapshot, network.id)]
    peers = {peer.number: peer for _, peer in on_nodes}
    service_ids = sorted(possible_service_ids(snapshot, network.id))
    services = filter(None, (service_entries(snapshot, id).get(network.id) for id in service_ids))
    return NetworkViewUpdate(
        network.id,
        settings_of(network),
        endpoints=tuple(sorted((endpoint for endpoint, _ in on_nodes), key=attrgetter("address"))),
        services=tuple(services),
        peers=tuple(peers[number] for number in sorted(peers)),
    )


def possible_service_ids(snapshot: Snapshot, network_id: str) -> set[str]:
    """Return the ids of the services that have the network in any of their versions."""
    revisions = snapshot.found_by(Revision, "network", network_id)
    return {*snapshot.ids_by(Service, "network", network_id), *(revision.service_id for revision in revisions)}


def _tasks_on(snapshot: Snapshot, network_id: str) -> Iterator[tuple[Endpoint, Peer]]:
    revisions = snapshot.found_by(Revision, "network", network_id)
    for service_id in sorted({revision.service_id for revision in revisions}):
        placed = [
            (task, revision, node, peer)
            for task in snapshot.tasks_of_service(service_id)
            if is_placed(task)
            and (revision := snapshot.revision_of(task)) is not None
            and (node := snapshot.node(task.node_id)) is not None
            and (peer := reachable_peer(node)) is not None
        ]
        occupied = {named_slot(task, revision) for task, revision, _, _ in placed if not is_waiting(task)} - {None}
        for task, revision, node, peer in placed:
            awaits_slot = is_waiting(task) and named_slot(task, revision) in occupied
            endpoints = endpoints_of(task, revision, node, has_own_names=not awaits_slot)
            if (endpoint := endpoints.get(network_id)) is not None and has_route(snapshot, task, endpoint.address):
                yield endpoint.to_endpoint(), peer


def _attachments_on(snapshot: Snapshot, network_id: str) -> Iterator[tuple[Endpoint, Peer]]:
    for attachment in snapshot.found_by(Attachment, "network", network_id):
        if (peer := reachable_peer(snapshot.node(attachment.node_id))) is not None:
            yield attached_endpoint(attachment, peer.number), peer


def settings_of(network: Network) -> NetworkSettings:
    spec, subnets = network.spec, network.subnets
    mtu = spec.options.get(MTU_OPTION, "")
    return NetworkSettings(
        name=spec.name,
        subnet=subnets[0].subnet if subnets else "",
        gateway=subnets[0].gateway if subnets else "",
        subnet6=subnets[1].subnet if has_ipv6(network) else "",
        mtu=int(mtu) if mtu.isdecimal() else 0,
        is_internal=spec.internal,
        is_encrypted=spec.is_encrypted,
        is_local=spec.driver == BRIDGE,
        is_for_routes=network.id == PROXY_NETWORK_ID,
    )


def has_ipv6(network: Network | None) -> bool:
    return network is not None and len(network.subnets) > 1


def peer_of(node: Node | None) -> Peer | None:
    """Return where to send packets for a node; None if it has not reported a data path."""
    if node is None or not node.number or (path := node.description.data_path) is None or not path.address:
        return None
    return Peer(
        node.number,
        node.description.hostname[:NAME_MAX],
        path.address,
        path.mtu,
        path.rotated_key or path.public_key,
        local_address=path.local_address,
        can_encrypt=path.can_encrypt,
        joined_at=node.created_at,
        next_key=path.next_key,
    )


def reachable_peer(node: Node | None) -> Peer | None:
    """Return the peer through which a node's containers are reached; None while they must be presumed dead."""
    return None if is_lost(node) else peer_of(node)


def is_placed(task: Task) -> bool:
    """Whether a task is assigned to a node and has not ended."""
    return TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING


def has_route(snapshot: Snapshot, task: Task, address: str) -> bool:
    """Whether a placed task's address leads to it. A node that was lost may still run a replica's earlier task."""
    if task.identity is None:
        return True
    users = snapshot.found_by(Task, "address", address)
    return max(users, key=lambda user: (user.is_wanted, user.created_at, user.id), default=task).id == task.id


def addresses_of(task: Task, revision: Revision) -> dict[str, str]:
    """Return a task's addresses by the id of their network. It has none on a network that is built in."""
    return {reference.network_id: address for reference, address in _attachments_of(task, revision)}


def _attachments_of(task: Task, revision: Revision) -> Iterator[tuple[NetworkReference, str]]:
    references = revision.task_template.networks
    if references and references[0].network_id == BRIDGE:
        references = references[1:]  # the bridge network has no allocated address, but the proxy's network does
    return zip(references, task.addresses, strict=False)


def endpoints_of(task: Task, revision: Revision, node: Node, *, has_own_names: bool = True) -> dict[str, TaskEndpoint]:
    """Return the endpoints of a task that is placed, by the id of their network.

    Without `has_own_names`, they lack the names by which a client would reach the task's slot.
    """
    slot, serves = task.slot or task.node_id, is_ready(task)
    hostnames = host_aliases(task, revision, node) if has_own_names else ()
    endpoints = {}
    for reference, address in _attachments_of(task, revision):
        aliases = () if reference.network_id == PROXY_NETWORK_ID else hostnames
        if reference.task_aliases or reference.ready_aliases:
            aliases += own_aliases(task, revision, node, reference) if has_own_names else ()
            aliases += shared_aliases(task, revision, reference, is_serving=serves)
        endpoints[reference.network_id] = TaskEndpoint(
            address, node.number, task.id, revision.service_name, slot, aliases, task.service_id, serves
        )
    return endpoints


def named_slot(task: Task, revision: Revision) -> SlotId | None:
    """Return the slot of a task that has task aliases."""
    for reference in revision.task_template.networks:
        if reference.task_aliases:
            return task.service_id, task.slot or task.node_id
    return None


def attached_endpoint(attachment: Attachment, node_number: int) -> Endpoint:
    return Endpoint(
        attachment.address, node_number, attachment.container_id, attachment.name, attachment.aliases, is_serving=True
    )


def service_entries(snapshot: Snapshot, service_id: str) -> dict[str, NetworkService]:
    """Return a service's entry for each of its networks, by network id. A removed one keeps them for its dependents."""
    if (service := snapshot.service(service_id)) is not None:
        return _of_service(snapshot, service)
    revision = waiting_revision(snapshot, service_id)
    return {} if revision is None or is_superseded(snapshot, revision) else _of_removed_service(revision)


def _of_service(snapshot: Snapshot, service: Service) -> dict[str, NetworkService]:
    virtual = {vip.network_id: vip.address for vip in service.virtual_addresses}
    direct = replica_addresses(service)
    return {
        net.network_id: NetworkService(
            service.id,
            service.spec.name,
            service.stack,
            net.aliases,
            virtual.get(net.network_id, ""),
            net.ready_aliases,
            alias_patterns(net, service_id=service.id, service_name=service.spec.name),
            tuple(sorted(routed_ports(service))) if net.network_id == PROXY_NETWORK_ID else (),
            direct.get(net.network_id, ""),
        )
        for net in (*service.spec.task_template.networks, *networks_being_left(snapshot, service))
    }


def _of_removed_service(revision: Revision) -> dict[str, NetworkService]:
    """Its routes went with the service, so it has no entry on the proxy's network."""
    assert revision.removal is not None
    virtual = {vip.network_id: vip.address for vip in revision.removal.virtual_addresses}
    return {
        net.network_id: NetworkService(
            revision.service_id,
            revision.service_name,
            revision.removal.stack,
            net.aliases,
            virtual.get(net.network_id, ""),
            net.ready_aliases,
            alias_patterns(net, service_id=revision.service_id, service_name=revision.service_name),
            replica_address=revision.removal.replica_addresses.get(net.network_id, ""),
        )
        for net in revision.task_template.networks
        if net.network_id != PROXY_NETWORK_ID
    }
