"""Validate a CA that the operator supplies with `--ca-cert` and `--ca-key` (pure).

The CA may be an intermediate. It then becomes the only trust anchor, and its parents are dropped: trusting a parent
would let a sibling CA issue manager certificates.
"""

from collections.abc import Sequence
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID, PublicKeyAlgorithmOID

from pyswarm.common.pki.pem_files import certificate_to_pem, key_to_pem, parse_certificates, parse_private_key
from pyswarm.common.values.human import utc_time
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import ExternalCA, RootCA

REMAINING_SECONDS_MIN: Final = 24 * 3600.0
RSA_BITS_MIN: Final = 2048

_CURVES: Final = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
_VERIFIABLE_EXTENSIONS: Final = frozenset(
    {
        ExtensionOID.BASIC_CONSTRAINTS,
        ExtensionOID.KEY_USAGE,
        ExtensionOID.EXTENDED_KEY_USAGE,
        ExtensionOID.SUBJECT_ALTERNATIVE_NAME,
        ExtensionOID.CERTIFICATE_POLICIES,
        ExtensionOID.NAME_CONSTRAINTS,
        ExtensionOID.POLICY_CONSTRAINTS,
        ExtensionOID.POLICY_MAPPINGS,
        ExtensionOID.INHIBIT_ANY_POLICY,
    }
)
"""TLS libraries reject a chain with any other critical extension."""


def import_ca(
    certificate: bytes,
    key: bytes | None,
    external_cas: Sequence[ExternalCA] = (),
    *,
    now: float,
    certificate_source: str = "the CA certificate file",
    key_source: str = "the CA key file",
) -> RootCA:
    """Return the CA with normalized PEM, without digest and tokens. It has either a key or external CAs.

    `certificate` and `key` are the files' contents, and the sources name them in errors. Raises InvalidArgument.
    """
    if (key is None) == (not external_cas):
        problem = "neither a key nor an external CA" if key is None else "both a key and an external CA"
        raise InvalidArgument(
            f"the CA certificate was given with {problem}",
            remedy="Give either --ca-key, for the managers to sign certificates, or --external-ca.",
        )
    ca, key_pem = _end_of_chain(parse_certificates(certificate, source=certificate_source), certificate_source), ""
    if key is not None:
        private_key = parse_private_key(key, source=key_source)
        # A parent's key is refused too, although it is in the chain: it must not reach the managers by mistake.
        if ca.public_key() != private_key.public_key():
            raise InvalidArgument(
                f"the private key in {key_source} does not match the certificate in {certificate_source}",
                remedy=f"Give the key of {_name(ca)}.",
            )
        key_pem = key_to_pem(private_key)
    if problem_and_remedy := _key_problem(ca) or _usage_problem(ca) or _time_problem(ca, now):
        problem, remedy = problem_and_remedy
        raise InvalidArgument(f"the certificate {_name(ca)} in {certificate_source} {problem}", remedy=remedy)
    return RootCA(certificate_pem=certificate_to_pem(ca), key_pem=key_pem, external_cas=tuple(external_cas))


def _end_of_chain(certificates: Sequence[x509.Certificate], source: str) -> x509.Certificate:
    """Return the certificate that issued none of the others."""
    leaves = [
        cert
        for cert in certificates
        if not any(other is not cert and other.issuer == cert.subject for other in certificates)
    ]
    if len(leaves) != 1:
        raise InvalidArgument(
            f"{source} contains {len(certificates)} certificates that do not form one chain",
            remedy="Give only the certificate of the CA that signs.",
        )
    return leaves[0]


def _key_problem(certificate: x509.Certificate) -> tuple[str, str] | None:
    key = certificate.public_key()
    remedy = f"Use a CA with an ECDSA key (P-256, P-384 or P-521) or an RSA key of at least {RSA_BITS_MIN} bits."
    if isinstance(key, ec.EllipticCurvePublicKey):
        return None if isinstance(key.curve, _CURVES) else (f"has a key on the curve {key.curve.name}", remedy)
    if isinstance(key, rsa.RSAPublicKey):
        if certificate.public_key_algorithm_oid == PublicKeyAlgorithmOID.RSASSA_PSS:
            return "has a key that is restricted to RSA-PSS", remedy
        return None if key.key_size >= RSA_BITS_MIN else (f"has an RSA key of {key.key_size} bits", remedy)
    return "has a key that is neither ECDSA nor RSA", remedy


def _usage_problem(certificate: x509.Certificate) -> tuple[str, str] | None:
    values = [extension.value for extension in certificate.extensions]
    if not any(isinstance(value, x509.BasicConstraints) and value.ca for value in values):
        return "is not a CA certificate", "Give a certificate with `basicConstraints = CA:TRUE`."
    if not certificate.subject:
        return "has an empty subject", "Issue the CA certificate with a common name."
    for extension in certificate.extensions:
        value = extension.value
        if isinstance(value, x509.KeyUsage) and not value.key_cert_sign:
            return "may not sign certificates", "Issue the CA certificate with `keyUsage = keyCertSign`."
        if isinstance(value, x509.ExtendedKeyUsage) and not (
            ExtendedKeyUsageOID.SERVER_AUTH in value and ExtendedKeyUsageOID.CLIENT_AUTH in value
        ):
            return (
                "does not allow both server and client authentication",
                "Issue the CA certificate with `extendedKeyUsage = serverAuth, clientAuth`, or without that extension.",
            )
        if isinstance(value, x509.NameConstraints) and any(
            isinstance(name, x509.DNSName | x509.DirectoryName) for name in value.permitted_subtrees or ()
        ):
            return (
                "has name constraints, which node certificates cannot meet: their names are node IDs and roles",
                "Issue a CA certificate for the cluster without permitted DNS or directory names.",
            )
        if extension.critical and extension.oid not in _VERIFIABLE_EXTENSIONS:
            return (
                f"has the critical extension {extension.oid.dotted_string}, which TLS cannot verify",
                "Issue the CA certificate without it, or with that extension not marked critical.",
            )
    return None


def _time_problem(certificate: x509.Certificate, now: float) -> tuple[str, str] | None:
    begin, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    remedy = "Renew the CA certificate, or correct this machine's clock."
    if now < begin.timestamp():
        return (
            f"is not valid before {utc_time(begin, with_seconds=False)}",
            "Correct this machine's clock, or wait until then.",
        )
    if now > end.timestamp():
        return f"expired on {utc_time(end, with_seconds=False)}", remedy
    if now + REMAINING_SECONDS_MIN > end.timestamp():
        return f"expires within a day, on {utc_time(end, with_seconds=False)}", remedy
    return None


def _name(certificate: x509.Certificate) -> str:
    return repr(certificate.subject.rfc4514_string())
