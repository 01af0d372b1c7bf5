"""What a root rotation waits for before its next phase, and the text that describes it (pure)."""

from collections.abc import Iterable, Iterator
from enum import Enum
from typing import Final

from pyswarm.common.pki.join_token import root_digest
from pyswarm.proto.model.objects import Node, NodeTrust, RootCA
from pyswarm.proto.model.states import NodeState, Role, RotationPhase

_NO_REPORT: Final = NodeTrust()
_DOWN: Final = (NodeState.DOWN, NodeState.DISCONNECTED)


class Wait(Enum):
    """Why a node blocks the current phase, and the remedy if it keeps doing so."""

    BUNDLE = "installing the new root", ""
    CERTIFICATE = "renewing its certificate", ""
    RETIREMENT = "dropping the old root", ""
    CONNECTION = "not connected to the leader", ""
    MANAGER = "its manager has not reported yet", "If a manager is locked, run `pyswarm unlock` on it."
    WORKER_DOWN = "down", "Start the workers that are down, or continue without them: `pyswarm ca --force`."
    MANAGER_DOWN = "down (a manager)", "Start the managers that are down, or demote them: `pyswarm node demote NODE`."

    def __init__(self, reason: str, remedy: str) -> None:
        self.reason = reason
        self.remedy = remedy


def rotation_waits(root_ca: RootCA, nodes: Iterable[Node]) -> Iterator[tuple[Node, Wait]]:
    """Yield each node that has not completed the rotation's current phase; none if no rotation is in progress."""
    rotation = root_ca.rotation
    if rotation is None:
        return
    issuer_digest, skipped_ids = root_digest(root_ca.certificate_pem), frozenset(rotation.skipped_node_ids)
    for node in nodes:
        # A skipped node that comes back in time is waited for like any other.
        if node.status.has_left or (node.id in skipped_ids and can_skip(node)):
            continue
        if wait := _wait_of(node, rotation.phase, bundle_digest=root_ca.digest, issuer_digest=issuer_digest):
            yield node, wait


def can_skip(node: Node) -> bool:
    """Whether a rotation may continue without this node. A manager is never skipped: the quorum needs it."""
    return node.status.state is not NodeState.READY and not _runs_manager(node)


def is_down(node: Node) -> bool:
    return node.status.state in _DOWN


def display_name(node: Node) -> str:
    return node.description.hostname or node.id


def describe_phase(phase: RotationPhase) -> str:
    return f"phase {int(phase)} of {int(RotationPhase.RETIRE)} ({phase.name.lower()})"


def rotation_warnings(root_ca: RootCA, nodes: Iterable[Node]) -> list[str]:
    """Return the line for `pyswarm info`, if a rotation is in progress."""
    if root_ca.rotation is None:
        return []
    count = sum(1 for _ in rotation_waits(root_ca, nodes))
    return [
        f"the root CA is being rotated: {describe_phase(root_ca.rotation.phase)}, waiting for {count} "
        f"node{'' if count == 1 else 's'}. `pyswarm ca --watch` shows the progress."
    ]


def _wait_of(node: Node, phase: RotationPhase, *, bundle_digest: str, issuer_digest: str) -> Wait | None:
    trust, runs_manager = node.trust or _NO_REPORT, _runs_manager(node)
    if trust.agent_bundle_digest != bundle_digest:
        wait = Wait.RETIREMENT if phase is RotationPhase.RETIRE else Wait.BUNDLE
    elif trust.agent_issuer_digest != issuer_digest:
        wait = Wait.CERTIFICATE
    elif runs_manager and (trust.manager_bundle_digest, trust.manager_issuer_digest) != (bundle_digest, issuer_digest):
        wait = Wait.MANAGER
    else:
        return None
    if is_down(node):
        return Wait.MANAGER_DOWN if runs_manager else Wait.WORKER_DOWN
    if node.status.state is not NodeState.READY:
        return Wait.CONNECTION
    return wait


def _runs_manager(node: Node) -> bool:
    """Whether the node runs a manager daemon, which it does from the start of a promotion to the end of a demotion."""
    return node.role is Role.MANAGER or node.manager_status is not None
