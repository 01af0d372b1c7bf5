"""Check a private key with its certificate chain, and normalize them to the PEM that HAProxy loads (pure).

One file that OpenSSL refuses would fail the reload for all hosts, so weak keys and signatures are refused here.
"""

import ssl
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import NameOID
from msgspec import Struct

from pyswarm.common.pki.pem_files import (
    FILE_BYTES_MAX,
    certificate_to_pem,
    key_to_pem,
    parse_certificates,
    parse_private_key,
)
from pyswarm.common.values.routes import wildcard_of
from pyswarm.proto.errors import InvalidArgument

_CURVES: Final = ("secp256r1", "secp384r1", "secp521r1")
_CONTENT_REMEDY: Final = "Put the unencrypted key and its chain into one secret: `cat privkey.pem fullchain.pem`."
_STRENGTH_REMEDY: Final = "Use RSA with 2048 to 8192 bits or ECDSA with P-256 or P-384, signed with SHA-256 or better."


class CertificateBundle(Struct, frozen=True):
    """`pem` is the key, its certificate and the intermediates, in that order. `names` are in lower case."""

    pem: bytes
    names: tuple[str, ...]
    not_before: float
    expires_at: float

    def covers(self, host: str) -> bool:
        """Return whether the certificate suits a route's host. Any certificate suits the empty host."""
        return not host or host in self.names or wildcard_of(host) in self.names

    def __repr__(self) -> str:
        return f"<CertificateBundle {self.names}>"


def inspect_pem(data: bytes) -> CertificateBundle:
    """Raises InvalidArgument, whose message calls the data "it" and never quotes it. Expiry is not an error."""
    if len(data) > FILE_BYTES_MAX:
        raise InvalidArgument(f"it is larger than {FILE_BYTES_MAX // 1024} KiB", remedy=_CONTENT_REMEDY)
    return _inspect(data)


@lru_cache(maxsize=2048)
def _inspect(data: bytes) -> CertificateBundle:
    try:
        certificates = parse_certificates(data, source="it")
        key = parse_private_key(data, source="it", skip_rsa_validation=True)
    except InvalidArgument as error:
        raise InvalidArgument(error.message, remedy=_CONTENT_REMEDY) from error
    matching = [certificate for certificate in certificates if certificate.public_key() == key.public_key()]
    if not matching:
        raise InvalidArgument("its private key matches none of its certificates", remedy=_CONTENT_REMEDY)
    leaf = max(matching, key=lambda certificate: certificate.not_valid_after_utc)
    chain = _chain_of(leaf, certificates)
    if not all(map(_has_strong_key, chain)):
        raise InvalidArgument("it contains a certificate with a weak or unsupported key", remedy=_STRENGTH_REMEDY)
    if not all(map(_has_strong_signature, chain)):
        raise InvalidArgument("it contains a certificate with a weak or unsupported signature", remedy=_STRENGTH_REMEDY)
    if isinstance(key, rsa.RSAPrivateKey) and not _is_consistent(key.private_numbers()):
        raise InvalidArgument("it contains a damaged private key", remedy=_CONTENT_REMEDY)
    chain_pem = "".join(map(certificate_to_pem, chain))
    _check_with_openssl(chain_pem)
    return CertificateBundle(
        pem=(key_to_pem(key) + chain_pem).encode(),
        names=_names_of(leaf),
        not_before=leaf.not_valid_before_utc.timestamp(),
        expires_at=leaf.not_valid_after_utc.timestamp(),
    )


def _chain_of(leaf: x509.Certificate, certificates: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Order the chain from the leaf up, without roots and unrelated certificates, which clients do not need."""
    by_expiry = sorted(certificates, key=lambda certificate: certificate.not_valid_after_utc)
    intermediates = {cert.subject: cert for cert in by_expiry if cert.subject != cert.issuer and cert != leaf}
    chain = [leaf]
    while (issuer := intermediates.pop(chain[-1].issuer, None)) is not None:
        chain.append(issuer)
    return chain


def _has_strong_key(certificate: x509.Certificate) -> bool:
    key = certificate.public_key()
    if isinstance(key, rsa.RSAPublicKey):
        # An RSA-PSS key would be written as a plain RSA key, which OpenSSL does not match with its certificate.
        is_plain = certificate.public_key_algorithm_oid == x509.PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5
        return is_plain and 2048 <= key.key_size <= 8192
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key.curve.name in _CURVES
    return isinstance(key, ed25519.Ed25519PublicKey)


def _has_strong_signature(certificate: x509.Certificate) -> bool:
    try:
        algorithm = certificate.signature_hash_algorithm
    except (UnsupportedAlgorithm, ValueError):
        return False
    return algorithm is None or algorithm.digest_size >= 32


def _is_consistent(key: rsa.RSAPrivateNumbers) -> bool:
    """Detect damage without OpenSSL's primality tests, which would block the leader for up to seconds per key."""
    public = key.public_numbers
    if min(key.p, key.q) < 3 or key.p * key.q != public.n or key.iqmp * key.q % key.p != 1:
        return False
    return all(
        exponent == key.d % (prime - 1) and exponent * public.e % (prime - 1) == 1
        for prime, exponent in ((key.p, key.dmp1), (key.q, key.dmq1))
    )


def _check_with_openssl(chain_pem: str) -> None:
    """Check that OpenSSL can read the chain. The parser of `cryptography` accepts more string types in names."""
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=chain_pem)
    except ssl.SSLError as error:
        raise InvalidArgument(
            "it contains a certificate that OpenSSL cannot read", remedy="Get the certificate from its issuer again."
        ) from error


def _names_of(leaf: x509.Certificate) -> tuple[str, ...]:
    try:
        extension = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        names = extension.value.get_values_for_type(x509.DNSName)
    except x509.ExtensionNotFound:
        names = [str(attribute.value) for attribute in leaf.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    return tuple(dict.fromkeys(name.lower() for name in names))
