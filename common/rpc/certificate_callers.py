"""Turn a verified certificate into a `Caller`. A separate module, so that the server imports `cryptography` lazily."""

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding

from pyswarm.common.pki.identity import expiry_of, identity_of, issued_at_of, user_identity_of
from pyswarm.common.rpc.identity import Caller
from pyswarm.proto.errors import PermissionDenied


def caller_of(certificate_pem: bytes, peer: str) -> Caller:
    """Return the node or user that a certificate names. Raises PermissionDenied if it names neither."""
    expires_at, issued_at = expiry_of(certificate_pem), issued_at_of(certificate_pem)
    if (user := user_identity_of(certificate_pem)) is not None:
        return Caller(
            cluster_id=user.cluster_id,
            peer=peer,
            expires_at=expires_at,
            issued_at=issued_at,
            user_id=user.user_id,
            key_id=user.key_id,
        )
    node = identity_of(certificate_pem)
    return Caller(node.node_id, node.role, node.cluster_id, peer=peer, expires_at=expires_at, issued_at=issued_at)


def user_caller_of(certificate_der: bytes, peer: str) -> tuple[Caller, bytes]:
    """Return the user that a certificate names, and its PEM. Raises PermissionDenied if it is not a user's."""
    try:
        certificate_pem = x509.load_der_x509_certificate(certificate_der).public_bytes(Encoding.PEM)
        caller = caller_of(certificate_pem, peer)
    except (ValueError, x509.InvalidVersion, UnsupportedAlgorithm) as error:
        raise PermissionDenied(f"failed to read the user's certificate: {error}") from error
    if not caller.user_id:
        raise PermissionDenied(f"the certificate of node {caller.node_id} is not a user's")
    return caller, certificate_pem
