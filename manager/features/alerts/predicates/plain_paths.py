"""The alert about the paths that were plain when the cluster began to encrypt, and have stayed so (pure)."""

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.rules.network.path_encryption import TURN_OFF, why_plain
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.tasks.encrypted_paths import encrypts_paths, was_plain
from pyswarm.manager.features.alerts.predicates.findings import Findings
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import Availability


def plain_path_alerts(snapshot: Snapshot, _now: float) -> Findings:
    cluster = snapshot.cluster
    if cluster is None or not cluster.plain_until or not encrypts_paths(snapshot) or snapshot.count("node") < 2:
        return
    for node in snapshot.nodes():
        name = node_name(node)
        if was_plain(node, cluster) and _gets_traffic(node) and (cause := why_plain(node, name)) is not None:
            alert = new_alert("PyswarmPathUnencrypted", Subject("node", node.id, name), cause=cause.reason, node=name)
            yield replace(alert, remedy=f"{cause.remedy} On a trusted network, you may run {TURN_OFF} instead.")
        yield None


def _gets_traffic(node: Node) -> bool:
    """A drained node stays an entry node of the routing mesh, unless it uses Docker Engine."""
    return not node.description.runtime or node.spec.availability is not Availability.DRAIN
