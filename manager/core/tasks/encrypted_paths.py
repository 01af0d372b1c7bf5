"""Whether the paths between nodes are to be encrypted, and which of them may still be plain (pure)."""

from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Cluster, Node


def encrypts_paths(snapshot: Snapshot) -> bool:
    """Whether the nodes are to encrypt their paths. They begin when no manager that could countermand it is left."""
    cluster = snapshot.cluster
    return cluster is not None and not cluster.is_data_path_plain and can_store(snapshot, "DataPath.can_encrypt")


def was_plain(node: Node, cluster: Cluster) -> bool:
    """Whether a node had joined before its cluster began to encrypt. One that 0.6.0 has restored has the time 0."""
    return bool(cluster.plain_until) and node.created_at <= cluster.plain_until
