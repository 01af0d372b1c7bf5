"""The identity in a certificate's subject: node or user id (CN), role (OU) and cluster id (O). Pure.

Nodes and users have separate types and readers, so code that expects a node can never be handed a user.
"""

import hashlib
from functools import lru_cache

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509.oid import NameOID
from msgspec import Struct

from pyswarm.common.pki.roles import OU_OF_ROLE, USER_OU
from pyswarm.common.values.base36 import encode_base36
from pyswarm.proto.errors import CLOCK_REMEDY, PermissionDenied
from pyswarm.proto.model.states import Role

_ROLE_OF_OU = {ou: role for role, ou in OU_OF_ROLE.items()}


class CertificateExpired(PermissionDenied):
    """The certificate's validity period has ended."""


class NodeIdentity(Struct, frozen=True):
    node_id: str
    role: Role
    cluster_id: str


class UserIdentity(Struct, frozen=True):
    user_id: str
    key_id: str
    cluster_id: str


def key_id_of(public_key: CertificatePublicKeyTypes) -> str:
    """Return the id of a user's key: 128 bits of its SHA-256, in the form of other ids."""
    digest = hashlib.sha256(public_key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    return encode_base36(int.from_bytes(digest[:16], "big"), 25)


@lru_cache(maxsize=8192)
def user_identity_of(certificate_pem: bytes) -> UserIdentity | None:
    """Return the user in an already verified certificate, or None if it is not a user certificate."""
    certificate = x509.load_pem_x509_certificate(certificate_pem)
    values = {attribute.oid: str(attribute.value) for attribute in certificate.subject}
    user_id, cluster_id = values.get(NameOID.COMMON_NAME), values.get(NameOID.ORGANIZATION_NAME)
    if values.get(NameOID.ORGANIZATIONAL_UNIT_NAME) != USER_OU or not user_id or not cluster_id:
        return None
    return UserIdentity(user_id, key_id_of(certificate.public_key()), cluster_id)


@lru_cache(maxsize=8192)
def identity_of(certificate_pem: bytes) -> NodeIdentity:
    """Return the identity in an already verified certificate. Raises PermissionDenied if it is not a node's."""
    return identity_of_subject(x509.load_pem_x509_certificate(certificate_pem).subject)


@lru_cache(maxsize=8192)
def expiry_of(certificate_pem: bytes) -> float:
    """Return when a certificate expires, in seconds since the epoch."""
    return x509.load_pem_x509_certificate(certificate_pem).not_valid_after_utc.timestamp()


def is_valid_at(certificate_pem: bytes, now: float) -> bool:
    return issued_at_of(certificate_pem) <= now <= expiry_of(certificate_pem)


def check_time(certificate_pem: bytes, *, now: float) -> None:
    """Raise PermissionDenied for a certificate that is not valid at `now`; CertificateExpired if it has expired."""
    if now < issued_at_of(certificate_pem):
        raise PermissionDenied("its certificate is not valid yet", remedy=CLOCK_REMEDY)
    if now > expiry_of(certificate_pem):
        raise CertificateExpired("its certificate has expired", remedy=CLOCK_REMEDY)


@lru_cache(maxsize=8192)
def issued_at_of(certificate_pem: bytes) -> float:
    """Return when a certificate becomes valid, in seconds since the epoch."""
    return x509.load_pem_x509_certificate(certificate_pem).not_valid_before_utc.timestamp()


def identity_of_subject(name: x509.Name) -> NodeIdentity:
    """Return the identity in a subject. Raises PermissionDenied when it is not a node's."""
    values = {attribute.oid: str(attribute.value) for attribute in name}
    role = _ROLE_OF_OU.get(values.get(NameOID.ORGANIZATIONAL_UNIT_NAME, ""))
    node_id, cluster_id = values.get(NameOID.COMMON_NAME), values.get(NameOID.ORGANIZATION_NAME)
    if role is None or not node_id or not cluster_id:
        raise PermissionDenied(f"the certificate of {name.rfc4514_string()} is not a node certificate")
    return NodeIdentity(node_id, role, cluster_id)
