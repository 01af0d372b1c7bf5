"""Root rotation: replace the cluster's CA while every node keeps working (pure, given the new keys).

    phase     trusted     signs   ends when every node
    trust     old, new    old     has installed both roots
    reissue   old, new    new     has certificates of the new root
    retire    new         new     has dropped the old root

All state is in the cluster object and in the nodes' reports, so any leader can continue at any point. Nothing is
cross-signed, which an external CA would not do. common/rules/rotation_waits.py decides which nodes a phase waits for,
and leader/root_rotation.py commits the steps.
"""

from cryptography import x509
from msgspec.structs import replace

from pyswarm.common.pki.join_token import root_digest
from pyswarm.common.rules.rotation_waits import can_skip, describe_phase, display_name, is_down, rotation_waits
from pyswarm.manager.core.ca.tokens import make_join_tokens, tokens_for_digest
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.objects import Cluster, Node, RootCA, RootRotation
from pyswarm.proto.model.states import RotationPhase

_NAMES_MAX = 5


def start(snapshot: Snapshot, new_ca: RootCA, *, force: bool, now: float) -> RootCA:
    """Return the root CA at the start of a rotation to `new_ca`, which the caller has validated.

    If `new_ca` has the same certificate as the current or the next CA, only that CA's key or external CAs change.

    Raises:
        FailedPrecondition: another rotation is in progress.
        InvalidArgument: `new_ca` is another certificate for the current key.
    """
    root_ca = _cluster(snapshot).root_ca
    rotation = root_ca.rotation
    skipped_ids = _down_workers(snapshot) if force else ()
    if new_ca.certificate_pem == root_ca.certificate_pem:
        return replace(root_ca, key_pem=new_ca.key_pem, external_cas=new_ca.external_cas)
    if rotation is not None:
        if new_ca.certificate_pem != target_certificate(root_ca):
            raise FailedPrecondition(
                f"a root rotation is already in progress, in {describe_phase(rotation.phase)}",
                remedy="`pyswarm ca --watch` shows what it waits for, and `pyswarm ca --abort` cancels it.",
            )
        return replace(root_ca, rotation=_with_ca(rotation, new_ca))
    if _public_key(new_ca) == _public_key(root_ca):
        raise InvalidArgument(
            "the new CA certificate has the same key as the current one, so nodes could not tell the two apart",
            remedy="Create the new CA with a new key.",
        )
    rotation = RootRotation(RotationPhase.TRUST, started_at=now, skipped_node_ids=skipped_ids)
    return _with_new_digest(replace(root_ca, rotation=_with_ca(rotation, new_ca)))


def advance(snapshot: Snapshot, *, worker_secret: bytes, manager_secret: bytes) -> Plan:
    """Return the step to the next phase, or an empty plan while a node has not completed the current one.

    The secrets are those of the new join tokens, if the step retires the old root.
    """
    if not is_phase_complete(snapshot):
        return Plan()
    cluster = _cluster(snapshot)
    root_ca, rotation = cluster.root_ca, _rotation(cluster.root_ca)
    if rotation.phase is RotationPhase.TRUST:
        root_ca = _swapped(root_ca, replace(rotation, phase=RotationPhase.REISSUE))
    elif rotation.phase is RotationPhase.REISSUE:
        # As in Docker, the tokens get new secrets: whoever stole the old CA's key has read the old ones too.
        root_pem = root_ca.certificate_pem
        root_ca = replace(
            root_ca,
            digest=root_digest(root_pem),
            join_tokens=make_join_tokens(root_pem, worker_secret=worker_secret, manager_secret=manager_secret),
            rotation=replace(rotation, phase=RotationPhase.RETIRE, key_pem="", external_cas=()),
        )
    else:
        root_ca = replace(root_ca, rotation=None)
    why = f"all nodes completed {describe_phase(rotation.phase)} of the root rotation"
    return Plan((Update(replace(cluster, root_ca=root_ca)),), why=why)


def is_phase_complete(snapshot: Snapshot) -> bool:
    """Whether a rotation is in progress and waits for no node."""
    root_ca = _cluster(snapshot).root_ca
    return root_ca.rotation is not None and next(rotation_waits(root_ca, snapshot.nodes()), None) is None


def skip_down_workers(snapshot: Snapshot) -> RootCA:
    """Return the root CA with a rotation that no longer waits for the workers that are down now.

    Raises FailedPrecondition if no rotation is in progress, or it waits for no such worker.
    """
    root_ca = _cluster(snapshot).root_ca
    rotation = _rotation(root_ca)
    skipped_ids = tuple(sorted({*rotation.skipped_node_ids, *_down_workers(snapshot)}))
    if skipped_ids == rotation.skipped_node_ids:
        waiting = [node for node, _ in rotation_waits(root_ca, snapshot.nodes())]
        raise FailedPrecondition(
            f"--force skips workers that are down, but the root rotation waits for {_names(waiting) or 'no node'}",
            remedy="`pyswarm ca --watch` shows why. Demote a manager that does not come back (`pyswarm node demote`), "
            "and remove a worker that is stuck (`pyswarm node rm --force`).",
        )
    return replace(root_ca, rotation=replace(rotation, skipped_node_ids=skipped_ids))


def abort(root_ca: RootCA, *, force: bool) -> RootCA:
    """Return the root CA without its rotation. With `force`, the reissue phase is reversed instead of refused.

    Raises FailedPrecondition if no rotation is in progress, or it is too late.
    """
    rotation = _rotation(root_ca)
    if rotation.phase is RotationPhase.TRUST:
        return _with_new_digest(replace(root_ca, rotation=None))
    if rotation.phase is RotationPhase.RETIRE:
        raise FailedPrecondition(
            "the root rotation cannot be aborted: the old CA has been deleted",
            remedy="Let it finish (`pyswarm ca --watch`), then rotate again.",
        )
    if not force:
        raise FailedPrecondition(
            "the root rotation cannot be aborted: nodes may already have certificates of the new root",
            remedy="Let it finish (`pyswarm ca --watch`), or rotate back with `pyswarm ca --abort --force`.",
        )
    # The bundle's order changes, and with it its digest, so only reports from after the reversal count.
    return _with_new_digest(_swapped(root_ca, rotation))


def target_certificate(root_ca: RootCA) -> str:
    """Return the root that the cluster has once the rotation, if any, is over."""
    return root_ca.trusted_pems[-1]


def _down_workers(snapshot: Snapshot) -> tuple[str, ...]:
    """Nodes in the state UNKNOWN do not count: all nodes pass through it after an election."""
    return tuple(
        sorted(node.id for node in snapshot.nodes() if is_down(node) and can_skip(node) and not node.status.has_left)
    )


def _with_ca(rotation: RootRotation, ca: RootCA) -> RootRotation:
    return replace(rotation, certificate_pem=ca.certificate_pem, key_pem=ca.key_pem, external_cas=ca.external_cas)


def _swapped(root_ca: RootCA, rotation: RootRotation) -> RootCA:
    """Make the CA in `rotation` the signer, and store the previous signer in `rotation`."""
    return replace(
        root_ca,
        certificate_pem=rotation.certificate_pem,
        key_pem=rotation.key_pem,
        external_cas=rotation.external_cas,
        rotation=_with_ca(rotation, root_ca),
    )


def _with_new_digest(root_ca: RootCA) -> RootCA:
    digest = root_digest(root_ca.bundle_pem)
    return replace(root_ca, digest=digest, join_tokens=tokens_for_digest(root_ca.join_tokens, digest))


def _public_key(ca: RootCA) -> object:
    return x509.load_pem_x509_certificate(ca.certificate_pem.encode()).public_key()


def _cluster(snapshot: Snapshot) -> Cluster:
    assert snapshot.cluster is not None, "callers have checked that the cluster is initialized"
    return snapshot.cluster


def _rotation(root_ca: RootCA) -> RootRotation:
    if root_ca.rotation is None:
        raise FailedPrecondition("no root rotation is in progress", remedy="Start one with `pyswarm ca --rotate`.")
    return root_ca.rotation


def _names(nodes: list[Node]) -> str:
    names = sorted(map(display_name, nodes))
    more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    return ", ".join(names[:_NAMES_MAX]) + more
