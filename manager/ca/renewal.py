"""Decide who may have which certificate renewed, and which of a node's certificates count as its own (pure).

One that has expired cannot be shown in a TLS handshake, so it comes with the request, which is signed with its key as
well. A key that this CA never certified gets nothing. Neither does one that was superseded: a certificate that was
copied from a disk once ends with its time, and must not begin again.
"""

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.x509.oid import ExtendedKeyUsageOID
from msgspec.structs import replace

from pyswarm.manager.ca.root import BACKDATE_SECONDS
from pyswarm.manager.store.changes import Expect, Plan, Update
from pyswarm.manager.store.formats import SINCE
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.csr import is_vouched_for
from pyswarm.proto.errors import MANAGER_ANEW, NodeRemoved, NotFound, PermissionDenied
from pyswarm.proto.identity import NodeIdentity, identity_of_subject
from pyswarm.proto.model.objects import Node, RootCA
from pyswarm.proto.model.states import Role
from pyswarm.proto.rpc.identity import Caller

JOIN_ANEW = "Run `pyswarm leave --force` on the node, and have it join again."


def renewal(seen: Snapshot, caller: Caller, role: Role, *, now: float) -> Plan:
    """Have a quorum agree that the node still is what it is seen to be, and remember which certificates are its own.

    The one it shows counts until the next renewal: the answer to this one may be lost.

    Raises:
        NotFound, PermissionDenied: the node is not to have such a certificate any more.
    """
    node = certified_node(seen, caller.node_id)
    certified_role(node, role, shown=caller.role)
    # Whole seconds, as certificates keep them: the one that is issued now must not seem to be older.
    issued_at = float(int(now - BACKDATE_SECONDS))
    since = caller.issued_at
    if role is not caller.role:
        since = issued_at if role is Role.MANAGER else 0.0
    name = "manager_certificate_since" if role is Role.MANAGER else "agent_certificate_since"
    is_known = seen.cluster is not None and seen.cluster.format >= SINCE[f"Node.{name}"]
    why = "its certificate is renewed"
    # After the clocks were set back, what is issued now must still count as the node's own.
    since = min(max(since, since_of(node, role)), issued_at)
    if not is_known or since == since_of(node, role):
        return Plan((Expect("node", node.id, node.version),), why=why)
    return Plan((Update(replace(node, **{name: since})),), why=why)


def certified_node(seen: Snapshot, node_id: str) -> Node:
    """Return the node that is to be certified. Raises NotFound when it was removed."""
    node = seen.node(node_id)
    if node is None:
        raise NotFound(f"node {node_id} is not part of this cluster", remedy=NodeRemoved.remedy)
    return node


def certified_role(node: Node, wanted: Role, *, shown: Role) -> Role:
    """Return the role that the node's next certificate carries.

    A manager's is for nodes whose stored role that is, not the wish in their spec: the role manager changes it at the
    right moment of a promotion (before the certificate) and of a demotion (after the node left the consensus group),
    see leader/roles.py. And it is for managers alone: a worker's certificate brings it only to a node that is on its
    way into the consensus group. Later that certificate lies on the disk of a manager that may be locked.

    Args:
        wanted: by the node; unset by those of earlier versions, which have one certificate for all.
        shown: the role of the certificate that the node asks with.

    Raises:
        PermissionDenied: a manager's is wanted, and not for this node or not for this certificate.
    """
    role = wanted or node.role
    if role is not Role.MANAGER:
        return Role.WORKER
    if node.role is not Role.MANAGER:
        raise PermissionDenied(f"node {node.id} is not a manager", remedy="Promote it first: `pyswarm node promote`.")
    if shown is not Role.MANAGER and node.manager_status is not None:
        raise PermissionDenied(
            f"node {node.id} is a manager already, and showed a worker's certificate", remedy=MANAGER_ANEW
        )
    return role


# -- certificates that have expired


def proven_certificate(root: RootCA, certificate_pem: str, csr_pem: str, signature: bytes) -> x509.Certificate:
    """Return the certificate that a node had, once it has proved that it holds the key.

    Raises PermissionDenied: it is not of this cluster, or the request was signed with another key.
    """
    try:
        certificate = x509.load_pem_x509_certificate(certificate_pem.encode())
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(root.certificate_pem.encode()))
    except (ValueError, TypeError, InvalidSignature) as error:
        raise PermissionDenied("the certificate is not of this cluster", remedy=JOIN_ANEW) from error
    if not is_vouched_for(csr_pem, signature, certificate):
        raise PermissionDenied("the request is not signed with the key of the certificate")
    return certificate


def check_renewable(seen: Snapshot, certificate: x509.Certificate) -> NodeIdentity:
    """Return whose a certificate is that may be renewed although it has expired.

    Raises:
        NotFound: the node was removed.
        PermissionDenied: the certificate is no node's, or the node has used a newer one after it.
    """
    identity = identity_of_subject(certificate.subject)
    node = certified_node(seen, identity.node_id)
    if not _is_for_servers(certificate):
        # An administrator's names a manager as well, and is good for a day.
        raise PermissionDenied("the certificate is an administrator's, which is not renewed")
    if certificate.not_valid_before_utc.timestamp() < since_of(node, identity.role):
        raise PermissionDenied(f"node {node.id} has had a newer certificate since", remedy=JOIN_ANEW)
    return identity


def since_of(node: Node, role: Role) -> float:
    """Return when the oldest certificate was issued that counts as the node's own, for one of its roles."""
    return node.manager_certificate_since if role is Role.MANAGER else node.agent_certificate_since


def _is_for_servers(certificate: x509.Certificate) -> bool:
    try:
        usage = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return False
    return ExtendedKeyUsageOID.SERVER_AUTH in usage
