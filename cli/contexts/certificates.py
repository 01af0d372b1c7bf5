"""Decide when a context needs a new certificate, and build the request for one (pure)."""

from enum import Enum, auto
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from pyswarm.common.pki.csr import check_issued
from pyswarm.proto.errors import Internal

RETRY_RENEWAL_SECONDS: Final = 3600.0
"""While the certificate is still valid, a failed renewal is not retried for this long."""

_MARGIN_SECONDS: Final = 60.0


class Renewal(Enum):
    NOT_DUE = auto()
    DUE = auto()
    """More than half of the lifetime has passed. If the renewal fails, the command continues."""
    REQUIRED = auto()


def renewal_need(certificate_pem: str, *, key_pem: str, roots_pem: str, failed_at: float, now: float) -> Renewal:
    """Decide whether the certificate must be renewed. `failed_at` is the time of the last failed renewal."""
    try:
        check_issued(certificate_pem, key_pem=key_pem, root_pem=roots_pem)
    except Internal:  # there is none yet, or its root was retired
        return Renewal.REQUIRED
    not_before, not_after = validity_of(certificate_pem)
    if now > not_after - _MARGIN_SECONDS:
        return Renewal.REQUIRED
    is_due = now > (not_before + not_after) / 2 and not 0 <= now - failed_at < RETRY_RENEWAL_SECONDS
    return Renewal.DUE if is_due else Renewal.NOT_DUE


def validity_of(certificate_pem: str) -> tuple[float, float]:
    certificate = x509.load_pem_x509_certificate(certificate_pem.encode())
    return certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()


def csr_for(key_pem: str) -> str:
    """Return a certificate request without names. Its signature proves possession of the key."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return builder.sign(load_key(key_pem), hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def load_key(key_pem: str) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(key_pem.encode(), password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey), "credentials are checked when they are read"
    return key
