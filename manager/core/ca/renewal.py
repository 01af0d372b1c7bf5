"""Certificate renewal rules: who may renew which certificate, and which certificates are superseded.

An expired certificate cannot be used in a TLS handshake, so it is sent in the request, which is also signed with its
key. A key that this CA never certified is refused. So is a superseded one: a certificate that was once copied from a
disk must not be renewable after it expires.
"""

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID
from msgspec.structs import replace

from pyswarm.common.pki.csr import is_renewal_signed
from pyswarm.common.pki.identity import NodeIdentity, identity_of_subject
from pyswarm.common.pki.trust import REJOIN_REMEDY, is_trusted
from pyswarm.common.rpc.identity import Caller
from pyswarm.manager.core.ca.root import BACKDATE_SECONDS
from pyswarm.manager.store.changes import Expect, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import (
    RESET_MANAGER_REMEDY,
    PermissionDenied,
    not_a_member,
)
from pyswarm.proto.model.objects import Node, RootCA
from pyswarm.proto.model.states import Role


def renewal(snapshot: Snapshot, caller: Caller, role: Role, *, now: float) -> Plan:
    """Return a plan that confirms the node's state through a quorum and records its oldest valid certificate.

    The presented certificate stays valid until the next renewal, because the response to this one may be lost.

    Raises:
        NotFound, PermissionDenied: the node may no longer have such a certificate.
    """
    node = certified_node(snapshot, caller.node_id)
    certified_role(node, role, presented=caller.role)
    # Certificates store whole seconds; round down so that the new one does not appear older than this time.
    issued_at = float(int(now - BACKDATE_SECONDS))
    since = caller.issued_at
    if role is not caller.role:
        since = issued_at if role is Role.MANAGER else 0.0
    field = "manager_certificate_since" if role is Role.MANAGER else "agent_certificate_since"
    why = "its certificate is renewed"
    # If clocks were set back, the certificate issued now must still count as current.
    since = min(max(since, valid_since(node, role)), issued_at)
    if since == valid_since(node, role):
        return Plan((Expect("node", node.id, node.version),), why=why)
    return Plan((Update(replace(node, **{field: since})),), why=why)


def certified_node(snapshot: Snapshot, node_id: str) -> Node:
    """Return the node that is to be certified. Raises NotFound when it was removed."""
    node = snapshot.node(node_id)
    if node is None:
        raise not_a_member(node_id)
    return node


def certified_role(node: Node, requested: Role, *, presented: Role) -> Role:
    """Return the role for the node's next certificate.

    A manager certificate requires the node's stored role, not the desired role in its spec. The role manager changes
    the stored role before the certificate is issued on promotion, and after the node has left the Raft group on
    demotion (leader/roles.py). A worker certificate can be exchanged for a manager certificate only while the node is
    joining the group: afterwards it is readable on the disk of a manager that may be locked.

    Args:
        requested: the role that the node requests; by default its own.
        presented: the role of the certificate that the node presents.

    Raises:
        PermissionDenied: a manager certificate is requested, but not allowed for this node or certificate.
    """
    role = requested or node.role
    if role is not Role.MANAGER:
        return Role.WORKER
    if node.description.runtime:
        raise PermissionDenied(
            f"node {node.id} uses Docker Engine, and can only be a worker", remedy="Request a worker's certificate."
        )
    if node.role is not Role.MANAGER:
        raise PermissionDenied(f"node {node.id} is not a manager", remedy="Promote it first: `pyswarm node promote`.")
    if presented is not Role.MANAGER and node.manager_status is not None:
        raise PermissionDenied(
            f"node {node.id} is a manager already, but presented a worker's certificate", remedy=RESET_MANAGER_REMEDY
        )
    return role


# -- certificates that have expired


def verify_key_possession(root: RootCA, certificate_pem: str, csr_pem: str, signature: bytes) -> x509.Certificate:
    """Return the node's expired certificate, after verifying that the caller holds its key.

    Raises PermissionDenied if this cluster did not issue it, or the request was signed with another key.
    """
    # Bypass the cache, because the caller is anonymous and may send a large certificate.
    if not is_trusted.__wrapped__(certificate_pem.encode(), root.bundle_pem.encode()):
        raise PermissionDenied(
            "the certificate was not issued by this cluster, or its root CA has been retired", remedy=REJOIN_REMEDY
        )
    certificate = x509.load_pem_x509_certificate(certificate_pem.encode())
    if not is_renewal_signed(csr_pem, signature, certificate):
        raise PermissionDenied("the request is not signed with the key of the certificate")
    return certificate


def check_renewable(snapshot: Snapshot, certificate: x509.Certificate) -> NodeIdentity:
    """Check that a certificate may be renewed despite having expired, and return its identity.

    Raises:
        NotFound: the node was removed.
        PermissionDenied: it is not a node certificate, or the node has since used a newer one.
    """
    identity = identity_of_subject(certificate.subject)
    node = certified_node(snapshot, identity.node_id)
    if not _has_server_auth(certificate):
        # An administrator certificate also names a manager, and is valid for one day only.
        raise PermissionDenied(
            "the certificate is an administrator's, which is not renewed: only node certificates are"
        )
    if certificate.not_valid_before_utc.timestamp() < valid_since(node, identity.role):
        raise PermissionDenied(f"node {node.id} has since been issued a newer certificate", remedy=REJOIN_REMEDY)
    return identity


def valid_since(node: Node, role: Role) -> float:
    """Return the issue time of the node's oldest certificate for `role` that is not superseded."""
    return node.manager_certificate_since if role is Role.MANAGER else node.agent_certificate_since


def _has_server_auth(certificate: x509.Certificate) -> bool:
    try:
        usage = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return False
    return ExtendedKeyUsageOID.SERVER_AUTH in usage
