"""The root CA that a cluster generates: ECDSA P-256, 20 years, CN `swarm-ca` (as SwarmKit ca/certificates.go)."""

from datetime import UTC, datetime, timedelta
from functools import lru_cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from pyswarm.common.pki.pem_files import certificate_to_pem as certificate_to_pem
from pyswarm.common.pki.pem_files import key_to_pem as key_to_pem

ROOT_YEARS = 20
ROOT_NAME = "swarm-ca"

BACKDATE_SECONDS = 3600.0
"""Certificates are backdated by this much, to tolerate clock skew."""


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


@lru_cache(maxsize=2)
def key_from_pem(pem: str) -> ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey:
    """Load a key from the store. An RSA key was validated when it was imported, which takes up to a second."""
    key = serialization.load_pem_private_key(pem.encode(), password=None, unsafe_skip_rsa_key_validation=True)
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey), "only ECDSA and RSA keys can be imported"
    return key


def self_signed_root(key: ec.EllipticCurvePrivateKey, *, now: float, serial: int) -> x509.Certificate:
    """Return a new root certificate for `key`, valid from `now` (seconds since the epoch)."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, ROOT_NAME)])
    begin = certificate_time(now - BACKDATE_SECONDS)
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(serial)
        .not_valid_before(begin)
        .not_valid_after(begin + timedelta(days=365 * ROOT_YEARS))
        .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(identifier, critical=False)
        .sign(key, hashes.SHA256())
    )


def certificate_time(seconds: float) -> datetime:
    """Convert a timestamp to the form stored in certificates: UTC, whole seconds."""
    return datetime.fromtimestamp(int(seconds), UTC)


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def leaf_usage() -> x509.KeyUsage:
    return _usage(signs_certificates=False)
