"""What one task, attachment or entry node contributes to the views of networks and of the routing mesh (pure).

The views are the sum of these contributions. network_table.py maintains that sum: when an object changes, it adds the
object's new contribution and subtracts the old one.
"""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_health import is_ready
from pyswarm.manager.core.dispatcher.networks.mesh import (
    Port,
    accepts_ipv6,
    cluster_spec,
    engine_node_of,
    has_mesh,
    ingress_ports,
    is_entry,
    is_published_for_ipv6,
    needs_mesh_view,
)
from pyswarm.manager.core.dispatcher.networks.task_names import is_waiting
from pyswarm.manager.core.dispatcher.networks.views import (
    SlotId,
    TaskEndpoint,
    addresses_of,
    attached_endpoint,
    endpoints_of,
    has_route,
    is_placed,
    named_slot,
    peer_of,
    reachable_peer,
)
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.network_views import Endpoint, Peer
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Attachment, Network, Node, Revision, Task

MESH: Final = ""
"""The id that represents the mesh among network ids."""


class Contribution(Struct, frozen=True):
    """One object's part of the network views.

    Its node subscribes to `topics` (network ids, and the mesh). With a `peer`, the node is announced to the others.

    `endpoints` are by network id; `served` are the ports for which the mesh may send it connections. Only a task has a
    `service_id`.

    Only a task with task aliases has a `slot`. While such a task waits to start and another task occupies its slot,
    `waiting_endpoints` are used instead of `endpoints` (slot_names.py).

    A task on Docker Engine has an `engine_node` instead of a `peer`. It serves ports in the mesh, so its stop waits for
    the mesh's subscribers, but its node subscribes to nothing.
    """

    node_id: str
    topics: tuple[str, ...]
    peer: Peer | None = None
    endpoints: Mapping[str, TaskEndpoint | Endpoint] = {}
    served: tuple[Port, ...] = ()
    has_ipv6: bool = False
    service_id: str = ""
    slot: SlotId | None = None
    waiting_endpoints: Mapping[str, TaskEndpoint] | None = None
    engine_node: Peer | None = None
    accepts_ipv6: bool = False


def of_task(snapshot: Snapshot, task_id: str) -> Contribution | None:
    task = snapshot.task(task_id)
    if task is None or not is_placed(task):
        return None
    revision, node = snapshot.revision_of(task), snapshot.node(task.node_id)
    if revision is None or node is None:
        return None
    if node.description.runtime == DOCKER_RUNTIME:
        return _of_engine_task(task, revision, node)
    networks = tuple([id for id in addresses_of(task, revision) if snapshot.find(Network, id) is not None])
    is_in_mesh = revision.ports and has_mesh(node) and needs_mesh_view(revision.task_template, revision.ports)
    topics = (*networks, MESH) if is_in_mesh else networks
    if not topics:
        return None
    if (peer := reachable_peer(node)) is None:
        return Contribution(node.id, topics, service_id=task.service_id)
    endpoints = endpoints_of(task, revision, node)
    served = ingress_ports(revision.task_template, revision.ports) if is_in_mesh and is_ready(task) else ()
    has_ipv6 = bool(served) and is_published_for_ipv6(snapshot, revision.task_template)
    on_networks = {id: endpoints[id] for id in networks if has_route(snapshot, task, endpoints[id].address)}
    slot, waiting = named_slot(task, revision), None
    if slot is not None and is_waiting(task):
        unnamed = endpoints_of(task, revision, node, has_own_names=False)
        waiting = {id: unnamed[id] for id in on_networks}
    return Contribution(
        node.id,
        topics,
        peer,
        on_networks,
        served,
        has_ipv6,
        task.service_id,
        slot,
        waiting,
        accepts_ipv6=accepts_ipv6(node),
    )


def _of_engine_task(task: Task, revision: Revision, node: Node) -> Contribution | None:
    ports = tuple([port for port in ingress_ports(revision.task_template, revision.ports) if port[0] == "tcp"])
    if not ports or (engine_node := engine_node_of(node)) is None:
        return None
    served = ports if is_ready(task) else ()
    return Contribution(node.id, (MESH,), served=served, service_id=task.service_id, engine_node=engine_node)


def of_attachment(snapshot: Snapshot, attachment_id: str) -> Contribution | None:
    attachment = snapshot.find(Attachment, attachment_id)
    if attachment is None or (node := snapshot.node(attachment.node_id)) is None:
        return None
    network_id = attachment.network_id
    if snapshot.find(Network, network_id) is None:
        return None
    if (peer := reachable_peer(node)) is None:
        return Contribution(node.id, (network_id,))
    return Contribution(node.id, (network_id,), peer, {network_id: attached_endpoint(attachment, peer.number)})


def of_entry(snapshot: Snapshot, node_id: str) -> Contribution | None:
    node = snapshot.node(node_id)
    if node is None or not is_entry(node, cluster_spec(snapshot)) or (peer := peer_of(node)) is None:
        return None
    return Contribution(node.id, (MESH,), replace(peer, is_down=is_lost(node)))
