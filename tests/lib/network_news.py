"""Builders of objects on networks, and the network views their nodes should have, computed from scratch from a
snapshot.

`expected_views` is the simple reference that the dispatcher's incremental tables are compared with; the node's
`views.after` assembles the dispatcher's updates.
"""

from collections import Counter
from collections.abc import Iterator

from lib.builders import a_node, a_service, a_service_spec
from msgspec.structs import replace

from pyswarm.manager.dispatcher.heard import Untold
from pyswarm.manager.dispatcher.mesh import (
    cluster_spec,
    has_mesh,
    ingress_ports,
    is_entry,
    is_published_for_ipv6,
    place_of,
)
from pyswarm.manager.dispatcher.networks import is_placed, is_serving, peer_of, whole_news
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.tasks.placement import is_lost
from pyswarm.proto.model.network_views import MeshNews, NetworkNews, Share
from pyswarm.proto.model.networks import DataPath, NetworkReference, NetworkSpec, Subnet, VirtualAddress
from pyswarm.proto.model.objects import Attachment, Network, Node, Revision, Service, Task
from pyswarm.proto.model.spec import PortConfig
from pyswarm.worker.network.views import News, Views, after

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


def news_of(untold: Untold, *, is_complete: bool = False) -> News:
    """Return the update that a node decodes from the dispatcher's pending chunks."""
    told = [piece.news() for piece in untold.pieces]
    return News(
        is_complete,
        untold.place,
        tuple(news for news in told if isinstance(news, NetworkNews)),
        tuple(news for news in told if isinstance(news, MeshNews)),
        tuple(id for kind, id in untold.gone if kind == "network"),
        ("mesh", "") in untold.gone,
    )


def views_due(seen: Snapshot, node_id: str) -> Views:
    """Return the views that a connected node should have."""
    node = seen.node(node_id)
    assert node is not None
    own = [(task, revision) for task, revision, _ in _placed(seen) if task.node_id == node_id]
    ids = {on.network_id for _, revision in own for on in revision.task_template.networks}
    ids |= {attachment.network_id for attachment in seen.found_by(Attachment, "node", node_id)}
    networks = tuple(whole_news(seen, network) for network in seen.all(Network) if network.id in ids)
    news = News(True, place_of(node, cluster_spec(seen)), networks, _mesh_due(seen, node))
    return after(Views(), [news])[0]


def same_views(one: Views, other: Views) -> bool:
    """Whether the views are equivalent; for a peer that is down, `Views.peers` has the last value received."""
    return replace(one, peers=other.peers) == other and set(one.peers) == set(other.peers)


def _placed(seen: Snapshot) -> Iterator[tuple[Task, Revision, Node]]:
    for task in seen.tasks():
        revision, node = seen.revision_of(task), seen.node(task.node_id)
        if is_placed(task) and revision is not None and node is not None:
            yield task, revision, node


def _mesh_due(seen: Snapshot, own: Node) -> tuple[MeshNews, ...]:
    holding = [
        (task, revision, node, ports)
        for task, revision, node in _placed(seen)
        if has_mesh(node) and (ports := ingress_ports(revision.task_template, revision.ports))
    ]
    entries = [node for node in seen.nodes() if is_entry(node, cluster_spec(seen))]
    is_published = holding or any(ingress_ports(s.spec.task_template, s.ports) for s in seen.services())
    if not is_published or own not in [*entries, *(node for _, _, node, _ in holding)]:
        return ()
    tasks: Counter[tuple[str, int, int]] = Counter()
    with_ipv6 = set()
    for task, revision, node, ports in holding:
        for port in ports if is_serving(task) and not is_lost(node) else ():
            tasks[*port, node.number] += 1
            if is_published_for_ipv6(seen, revision.task_template):
                with_ipv6.add((*port, node.number))
    nodes = [*entries, *(node for _, _, node, _ in holding if not is_lost(node))]
    peers = tuple(replace(peer, is_down=is_lost(node)) for node in nodes if (peer := peer_of(node)))
    return (MeshNews(True, tuple(Share(*key, count, key in with_ipv6) for key, count in tasks.items()), peers),)
