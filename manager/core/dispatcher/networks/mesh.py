"""Routing mesh membership: the nodes that accept connections, and the ports that tasks serve (pure).

A node whose description lacks `has_mesh` is not a member and serves only its own tasks. A node that uses Docker
Engine is not a member either, but the entry nodes forward connections to its address.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache

from pyswarm.common.rules.node_support.agent_features import IPV6_PORTS
from pyswarm.common.values.network_address import is_remote_host_address
from pyswarm.manager.core.dispatcher.networks.views import has_ipv6, peer_of
from pyswarm.manager.core.tasks.encrypted_paths import encrypts_paths, was_plain
from pyswarm.manager.core.tasks.placement import is_lost, satisfies
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.network_views import LocalNodeInfo, Peer
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT, HOST, NONE
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Cluster, Network, Node
from pyswarm.proto.model.spec import ClusterSpec, PortConfig, TaskSpec
from pyswarm.proto.model.states import PublishMode

Port = tuple[str, int]
"""`PortConfig.bound_protocol` and the number that is published. An agent skips a share with an unknown restriction."""

_is_remote_host = lru_cache(maxsize=1024)(is_remote_host_address)


def ingress_ports(template: TaskSpec, ports: Iterable[PortConfig]) -> tuple[Port, ...]:
    """Return the ports that the mesh load-balances across the tasks of this template."""
    if any(net.network_id in (HOST, NONE) for net in template.networks):
        return ()
    published = {
        (p.bound_protocol, p.published_port)
        for p in ports
        if p.published_port and p.publish_mode is PublishMode.INGRESS
    }
    return tuple(sorted(published))


def needs_mesh_view(template: TaskSpec, ports: Sequence[PortConfig]) -> bool:
    """A private port needs it in host mode too: the mesh's peers are the nodes that the port admits."""
    return any(port.is_private for port in ports) or bool(ingress_ports(template, ports))


def is_published_for_ipv6(snapshot: Snapshot, template: TaskSpec) -> bool:
    return any(has_ipv6(snapshot.find(Network, net.network_id)) for net in template.networks)


def accepts_ipv6(node: Node) -> bool:
    """Whether a node serves its tasks' TCP and UDP ports on IPv6 even if they have no network with IPv6."""
    return IPV6_PORTS in node.description.features


def has_mesh(node: Node) -> bool:
    path = node.description.data_path
    return path is not None and path.has_mesh and peer_of(node) is not None


def engine_node_of(node: Node) -> Peer | None:
    """Return the number and address of a node that uses Docker Engine; None unless the mesh may forward to it.

    The address is the one that the node's session came from (serving/servicer.py).
    """
    if node.description.runtime != DOCKER_RUNTIME or not node.number or is_lost(node):
        return None
    return Peer(node.number, address=node.status.addr) if _is_remote_host(node.status.addr) else None


def is_entry(node: Node, cluster: ClusterSpec) -> bool:
    """Whether a node accepts connections for the ports of tasks on other nodes.

    A node that is down stays an entry: it may be cut off only from the managers, and then keeps forwarding connections.
    """
    return has_mesh(node) and not node.status.has_left and satisfies(node, cluster.mesh_nodes)


def cluster_spec(snapshot: Snapshot) -> ClusterSpec:
    return snapshot.cluster.spec if snapshot.cluster is not None else ClusterSpec()


def data_path_role_of(node: Node, snapshot: Snapshot) -> LocalNodeInfo | None:
    """Return a node's role in the data path; None while it has no number."""
    if not node.number:
        return None
    cluster = snapshot.cluster or Cluster("")
    return LocalNodeInfo(
        node.number,
        cluster.spec.data_path_port or DEFAULT_DATA_PATH_PORT,
        is_entry(node, cluster.spec),
        encrypts=encrypts_paths(snapshot),
        plain_until=cluster.plain_until if was_plain(node, cluster) else 0.0,
        key_generation=cluster.key_generation,
    )
