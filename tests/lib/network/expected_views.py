"""Builders of objects on networks, and the network views their nodes should have, computed from scratch from a
snapshot.

`expected_views` is the simple reference that the dispatcher's incremental tables are compared with; the node's
`views.after` assembles the dispatcher's updates.
"""

from collections import Counter
from collections.abc import Iterator

from lib.specs.builders import a_node, a_service, a_service_spec
from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_health import is_ready
from pyswarm.manager.core.dispatcher.networks.mesh import (
    accepts_ipv6,
    cluster_spec,
    data_path_role_of,
    has_mesh,
    ingress_ports,
    is_entry,
    is_published_for_ipv6,
)
from pyswarm.manager.core.dispatcher.networks.sent_networks import PendingUpdate
from pyswarm.manager.core.dispatcher.networks.views import full_network_update, is_placed, peer_of
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.network_views import MeshViewUpdate, NetworkViewUpdate, Share
from pyswarm.proto.model.networks import DataPath, NetworkReference, NetworkSpec, Subnet, VirtualAddress
from pyswarm.proto.model.objects import Attachment, Network, Node, Revision, Service, Task
from pyswarm.proto.model.spec import PortConfig
from pyswarm.worker.network.model.views import NetworkUpdate, Views, apply_updates

ALL_KINDS = ("task", "payload", "volume", "place", "network", "mesh", "packed")


def a_data_path(number: int = 1, *, has_mesh: bool = True) -> DataPath:
    return DataPath(f"192.168.{number // 250}.{number % 250 + 1}", 1500, has_overlay=True, has_mesh=has_mesh)


def a_peer_node(number: int, *, has_mesh: bool = True, **of_node: object) -> Node:
    """Return the node n<number>, with that number."""
    node = a_node(f"n{number}", **of_node)  # type: ignore[arg-type]
    description = replace(node.description, data_path=a_data_path(number, has_mesh=has_mesh))
    return replace(node, number=number, description=description)


def an_overlay(id: str = "net", *, number: int = 0, ipv6: bool = False, version: int = 1) -> Network:
    """Return a network with the subnet 10.<number>.0.0/16."""
    subnets = (Subnet(f"10.{number}.0.0/16", gateway=f"10.{number}.0.1"), Subnet(f"fd00:{number}::/64"))
    return Network(id, version, spec=NetworkSpec(name=id, ipv6=ipv6), subnets=subnets[: 1 + ipv6])


def a_service_on(
    id: str,
    *networks: str,
    aliases: tuple[str, ...] = (),
    virtual: str = "",
    published: int = 0,
    spec_version: int = 1,
    version: int = 1,
    **of_spec: object,
) -> Service:
    """Return a service on networks; `virtual` is its address on the first, `published` its port in ingress mode."""
    ports = (PortConfig(target_port=80, published_port=published),) if published else ()
    spec = a_service_spec(**{"name": id, "ports": ports, **of_spec})  # type: ignore[arg-type]
    references = tuple(NetworkReference(network, network, aliases) for network in networks)
    spec = replace(spec, task_template=replace(spec.task_template, networks=references))
    service = a_service(id, spec=spec, spec_version=spec_version, version=version)
    return replace(service, virtual_addresses=(VirtualAddress(networks[0], virtual),) if virtual else ())


def with_aliases(service: Service, *, ready: tuple[str, ...] = (), task: tuple[str, ...] = ()) -> Service:
    """Return the service with these ready aliases and task aliases on each of its networks."""
    template = service.spec.task_template
    networks = tuple(replace(each, ready_aliases=ready, task_aliases=task) for each in template.networks)
    return replace(service, spec=replace(service.spec, task_template=replace(template, networks=networks)))


def update_from(pending: PendingUpdate, *, is_complete: bool = False) -> NetworkUpdate:
    """Return the update that a node decodes from the dispatcher's pending chunks."""
    updates = [chunk.build_update() for chunk in pending.chunks]
    return NetworkUpdate(
        is_complete,
        pending.place,
        tuple(update for update in updates if isinstance(update, NetworkViewUpdate)),
        tuple(update for update in updates if isinstance(update, MeshViewUpdate)),
        tuple(id for kind, id in pending.withdrawn if kind == "network"),
        ("mesh", "") in pending.withdrawn,
    )


def expected_views(snapshot: Snapshot, node_id: str) -> Views:
    """Return the views that a connected node should have."""
    node = snapshot.node(node_id)
    assert node is not None
    own = [(task, revision) for task, revision, _ in _placed(snapshot) if task.node_id == node_id]
    ids = {on.network_id for _, revision in own for on in revision.task_template.networks}
    ids |= {attachment.network_id for attachment in snapshot.found_by(Attachment, "node", node_id)}
    networks = tuple(full_network_update(snapshot, network) for network in snapshot.all(Network) if network.id in ids)
    update = NetworkUpdate(True, data_path_role_of(node, snapshot), networks, _expected_mesh(snapshot, node))
    return apply_updates(Views(), [update])[0]


def same_views(one: Views, other: Views) -> bool:
    """Whether the views are equivalent; for a peer that is down, `Views.peers` has the last value received."""
    return replace(one, peers=other.peers) == other and set(one.peers) == set(other.peers)


def _placed(snapshot: Snapshot) -> Iterator[tuple[Task, Revision, Node]]:
    for task in snapshot.tasks():
        revision, node = snapshot.revision_of(task), snapshot.node(task.node_id)
        if is_placed(task) and revision is not None and node is not None:
            yield task, revision, node


def _expected_mesh(snapshot: Snapshot, own: Node) -> tuple[MeshViewUpdate, ...]:
    publishing = [
        (task, revision, node, ports)
        for task, revision, node in _placed(snapshot)
        if has_mesh(node) and (ports := ingress_ports(revision.task_template, revision.ports))
    ]
    entries = [node for node in snapshot.nodes() if is_entry(node, cluster_spec(snapshot))]
    is_published = publishing or any(ingress_ports(s.spec.task_template, s.ports) for s in snapshot.services())
    if not is_published or own not in [*entries, *(node for _, _, node, _ in publishing)]:
        return ()
    tasks: Counter[tuple[str, int, int]] = Counter()
    with_ipv6, accepting_ipv6 = set(), set()
    for task, revision, node, ports in publishing:
        for port in ports if is_ready(task) and not is_lost(node) else ():
            tasks[*port, node.number] += 1
            if is_published_for_ipv6(snapshot, revision.task_template):
                with_ipv6.add((*port, node.number))
            if accepts_ipv6(node) and port[0] in ("tcp", "udp"):
                accepting_ipv6.add((*port, node.number))
    nodes = [*entries, *(node for _, _, node, _ in publishing if not is_lost(node))]
    peers = tuple(replace(peer, is_down=is_lost(node)) for node in nodes if (peer := peer_of(node)))
    shares = (Share(*key, count, key in with_ipv6, accepts_ipv6=key in accepting_ipv6) for key, count in tasks.items())
    return (MeshViewUpdate(True, tuple(shares), peers),)
