"""The cluster's setting for encrypting the paths between nodes, its key rotations, and who may join under it (pure)."""

from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.common.rules.network.nat import tunnel_destination
from pyswarm.common.rules.network.path_encryption import PUBLIC_PATH_REMEDY, is_public_path, why_unable
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.network_address import is_public
from pyswarm.manager.core.tasks.encrypted_paths import encrypts_paths
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.objects import Cluster, NodeDescription


def with_encryption(cluster: Cluster, *, is_on: bool, now: float) -> Cluster:
    """Turning it on starts a changeover between the nodes that have joined so far."""
    if is_on == (not cluster.is_data_path_plain):
        return cluster
    return replace(cluster, is_data_path_plain=not is_on, plain_until=now if is_on else 0.0)


def with_key_rotation(snapshot: Snapshot, cluster: Cluster) -> Cluster:
    """Ask every node to replace its key. Raises FailedPrecondition if one could not follow the others."""
    for node in snapshot.nodes() if previous_release.AGENTS_LACK_PATH_ENCRYPTION else ():
        path = node.description.data_path
        if path is not None and path.public_key and not path.can_encrypt and not node.status.has_left:
            raise FailedPrecondition(
                f"cannot rotate the data path keys: node {node_name(node)} would not accept the others' new keys",
                remedy=f"Upgrade pyswarm on that node, or remove it: `pyswarm node rm {node_name(node)}`.",
            )
    return replace(cluster, key_generation=cluster.key_generation + 1)


def check_may_join(snapshot: Snapshot, description: NodeDescription, *, address: str) -> None:
    """Raise FailedPrecondition if the traffic of a node at `address` would cross public addresses unencrypted."""
    cause = why_unable(description, description.hostname)
    if cause is None or not address or not encrypts_paths(snapshot):
        return
    if is_public(address) or (not description.runtime and _has_public_path(snapshot, address)):
        raise FailedPrecondition(
            f"the containers' traffic of {description.hostname} would cross public addresses unencrypted, "
            f"because {cause.reason}",
            remedy=PUBLIC_PATH_REMEDY,
        )


def _has_public_path(snapshot: Snapshot, address: str) -> bool:
    paths = filter(None, (node.description.data_path for node in snapshot.nodes() if not node.status.has_left))
    sender = DataPath(address)
    return any(is_public_path(address, tunnel_destination(sender=sender, receiver=path)) for path in paths)
