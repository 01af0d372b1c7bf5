"""Record the nodes' trust reports during a root rotation, and stagger the nodes' certificate renewals (pure).

The nodes' side is common/pki/trust_follower.py. manager/core/ca/rotation.py decides from the reports when a phase ends.
"""

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.pki.join_token import root_digest
from pyswarm.manager.store.changes import Expect, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, NodeTrust, RootCA
from pyswarm.proto.model.states import Reachability, Role

RENEWALS_PER_SECOND: Final = 20.0
"""Rate at which agents renew or drop the old root. Each costs two TLS handshakes, a session and two writes."""

HEAD_START_SECONDS: Final = 2.0
"""How long agents wait while any manager has yet to finish the phase. A follower forwards an agent's next session over
its own connection to the leader, and the delay lets it renew that connection first.
"""


class TrustReport(Struct, frozen=True):
    bundle_digest: str = ""
    issuer_digest: str = ""


def expected_trust_report(root_ca: RootCA) -> TrustReport:
    return TrustReport(root_digest(root_ca.bundle_pem), root_digest(root_ca.certificate_pem))


def stored_report(node: Node, role: Role) -> TrustReport:
    """Return the last report of the node's manager, or for Role.WORKER of its agent."""
    trust = node.trust or NodeTrust()
    if role is Role.MANAGER:
        return TrustReport(trust.manager_bundle_digest, trust.manager_issuer_digest)
    return TrustReport(trust.agent_bundle_digest, trust.agent_issuer_digest)


def is_report_due(snapshot: Snapshot, node_id: str, role: Role) -> bool:
    """Return whether a rotation is waiting for the node's manager, or for Role.WORKER for its agent."""
    cluster, node = snapshot.cluster, snapshot.node(node_id)
    if cluster is None or cluster.root_ca.rotation is None or node is None:
        return False
    return stored_report(node, role) != expected_trust_report(cluster.root_ca)


def record_report(snapshot: Snapshot, node: Node, role: Role, report: TrustReport) -> Plan:
    """Return the plan that stores a report, provided that the cluster's root CA is still that of `snapshot`.

    A bundle other than the wanted one is stored as "", because the sender is about to replace it. Otherwise a rotation
    that is aborted and started again would count on a root that the node has dropped in between.
    """
    cluster = snapshot.cluster
    assert cluster is not None, "a node belongs to a cluster"
    if cluster.root_ca.rotation is None and node.trust is None:
        return Plan()
    trusted_digests = [root_digest(root) for root in cluster.root_ca.trusted_pems]
    bundle = (
        report.bundle_digest if report.bundle_digest == expected_trust_report(cluster.root_ca).bundle_digest else ""
    )
    issuer = report.issuer_digest if report.issuer_digest in trusted_digests else ""
    if stored_report(node, role) == TrustReport(bundle, issuer) or not (bundle or node.trust):
        return Plan()
    trust = node.trust or NodeTrust()
    if role is Role.MANAGER:
        trust = replace(trust, manager_bundle_digest=bundle, manager_issuer_digest=issuer)
    else:
        trust = replace(trust, agent_bundle_digest=bundle, agent_issuer_digest=issuer)
    changes = (Expect("cluster", cluster.id, cluster.version), Update(replace(node, trust=trust)))
    return Plan(changes, why="it reported the root CAs that it trusts")


def head_start_seconds(snapshot: Snapshot) -> float:
    is_any_manager_due = any(
        node.manager_status is not None
        and node.manager_status.reachability is not Reachability.UNREACHABLE
        and is_report_due(snapshot, node.id, Role.MANAGER)
        for node in snapshot.managers()
    )
    return HEAD_START_SECONDS if is_any_manager_due else 0.0


class RenewalSlots:
    """Gives each node a time slot, at `RENEWALS_PER_SECOND`. A node that asks again early keeps its slot."""

    def __init__(self) -> None:
        self._slot_at: dict[str, float] = {}
        self._next_at = 0.0

    def wait_seconds(self, node_id: str, *, now: float, at_least_seconds: float = 0.0) -> float:
        if now >= self._next_at:
            self._slot_at.clear()
        slot_at = self._slot_at.get(node_id)
        if slot_at is None or slot_at < now:
            slot_at = self._slot_at[node_id] = max(self._next_at, now + at_least_seconds)
            self._next_at = slot_at + 1 / RENEWALS_PER_SECOND
        return slot_at - now
