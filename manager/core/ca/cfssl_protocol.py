"""cfssl's signing API: build the request, and parse and verify the response (no I/O). cfssl_client.py sends it.

cfssl copies from the CSR whatever the request does not override, and its configuration decides the rest. So a CSR may
contain only a key, and nothing in the returned certificate is taken on trust.
"""

import math
from collections import Counter
from datetime import datetime
from typing import Final, TypeVar

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct

from pyswarm.common.pki.external_ca import SIGN_PATH
from pyswarm.common.pki.pem_files import X509_ERRORS, check_well_formed
from pyswarm.common.printable import escape_line
from pyswarm.common.values.human import utc_time
from pyswarm.manager.core.ca.profile import Profile
from pyswarm.manager.core.ca.root import certificate_time
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument

LIFETIME_SLACK_SECONDS: Final = 600.0
"""How much a certificate may outlast a strict expiry, since cfssl has its own clock and rounds times."""

REMAINING_SECONDS_MIN: Final = 600.0

_MESSAGE_CHARACTERS_MAX: Final = 200
_CFSSL_REMEDY: Final = "Check cfssl's log and its signing profile."

_Extension = TypeVar("_Extension", bound=x509.ExtensionType)


class ExternalCAFailure(Exception):
    """One server did not return a usable certificate. `problem` continues a sentence that starts with its URL."""

    def __init__(self, problem: str, remedy: str) -> None:
        super().__init__(problem)
        self.problem = problem
        self.remedy = remedy


class _Result(Struct):
    certificate: str = ""


class _Error(Struct):
    message: str = ""


class _Response(Struct):
    success: bool
    result: _Result | None = None
    errors: list[_Error] | None = None


def encode_request(csr_pem: str, profile: Profile) -> bytes:
    """Return the body of a signing request for a well-formed CSR. Raises InvalidArgument if the CSR has names."""
    csr = x509.load_pem_x509_csr(csr_pem.encode())
    try:
        has_names = bool(csr.subject) or bool(csr.attributes)
    except X509_ERRORS as error:
        raise InvalidArgument(f"the certificate request is malformed: {error}") from error
    if has_names:
        raise InvalidArgument(
            "the certificate request contains names or extensions, which the external CA would copy",
            remedy="Send a request with an empty subject and no extensions.",
        )
    # Encoded again, so that cfssl reads exactly the request that was checked.
    checked_pem = csr.public_bytes(serialization.Encoding.PEM).decode()
    subject = {"CN": profile.common_name, "names": [{"O": profile.cluster_id, "OU": profile.unit}]}
    return msgspec.json.encode({"certificate_request": checked_pem, "subject": subject, "hosts": profile.hosts})


def decode_response(status: int, body: bytes) -> x509.Certificate:
    """Return the certificate in an HTTP response. Raises ExternalCAFailure."""
    response = _decode(status, body)
    if not response.success or response.result is None:
        messages = "; ".join(error.message for error in response.errors or ()) or "no reason given"
        raise ExternalCAFailure(
            f"refused the request (HTTP {status}): {escape_line(messages[:_MESSAGE_CHARACTERS_MAX])}", _CFSSL_REMEDY
        )
    try:
        certificate = x509.load_pem_x509_certificate(response.result.certificate.encode())
        check_well_formed(certificate)
    except X509_ERRORS as error:
        raise ExternalCAFailure("returned a malformed certificate", _CFSSL_REMEDY) from error
    return certificate


def check_is_cfssl(status: int, body: bytes) -> None:
    """Check the response to an empty request, which a working cfssl refuses with 400. Raises ExternalCAFailure."""
    _decode(status, body)
    if status >= 500:
        decode_response(status, body)


def verify_certificate(
    certificate: x509.Certificate,
    *,
    root: x509.Certificate,
    key: ec.EllipticCurvePublicKey,
    profile: Profile,
    now: float,
) -> None:
    """Raise ExternalCAFailure unless this is the certificate that was requested, and it is valid now."""
    try:
        certificate.verify_directly_issued_by(root)
    except (*X509_ERRORS, InvalidSignature) as error:
        raise ExternalCAFailure(
            f"signs as {certificate.issuer.rfc4514_string()!r}, not with the key of the CA certificate "
            f"{root.subject.rfc4514_string()!r}",
            "Use the same CA certificate for cfssl's -ca and for --ca-cert.",
        ) from error
    if not isinstance(certificate.signature_hash_algorithm, hashes.SHA256 | hashes.SHA384 | hashes.SHA512):
        raise ExternalCAFailure("returned a certificate that is not signed with SHA-2", _CFSSL_REMEDY)
    if certificate.public_key() != key:
        raise ExternalCAFailure("returned a certificate for another key", _CFSSL_REMEDY)
    _verify_usages(certificate, profile)
    _verify_names(certificate, profile)
    _verify_dates(certificate, now)


def check_lifetime(certificate: x509.Certificate, profile: Profile, *, now: float) -> None:
    """Raise FailedPrecondition if a certificate with a strict expiry lasts longer than requested."""
    seconds = certificate.not_valid_after_utc.timestamp() - now
    if profile.has_strict_expiry and seconds > profile.expiry_seconds + LIFETIME_SLACK_SECONDS:
        days = math.ceil((seconds - LIFETIME_SLACK_SECONDS) / 86400)
        raise FailedPrecondition(
            f"the external CA issues certificates for {days} days, which is longer than requested",
            remedy=f"Ask for {days} days, or shorten the expiry in cfssl's signing profile.",
        )


def _decode(status: int, body: bytes) -> _Response:
    try:
        return msgspec.json.decode(body, type=_Response)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise ExternalCAFailure(
            f"answered HTTP {status}, but not with cfssl's JSON",
            f"Check that the URL ends in {SIGN_PATH}, and that cfssl runs with -ca and -ca-key.",
        ) from error


def _verify_names(certificate: x509.Certificate, profile: Profile) -> None:
    remedy = "The signing profile must keep the subject and hosts of the request, and add none."
    if Counter(certificate.subject) != Counter(profile.subject()):
        raise ExternalCAFailure(
            f"returned the subject {certificate.subject.rfc4514_string()!r} "
            f"instead of {profile.subject().rfc4514_string()!r}",
            remedy,
        )
    names = list(_extension(certificate, x509.SubjectAlternativeName) or ())
    if set(names) != set(profile.alternative_names()):
        raise ExternalCAFailure(
            f"returned the alternative names {[str(name.value) for name in names]} instead of {list(profile.hosts)}",
            remedy,
        )


def _verify_usages(certificate: x509.Certificate, profile: Profile) -> None:
    remedy = 'Set "usages": ["digital signature", "server auth", "client auth"] in cfssl\'s default signing profile.'
    constraints, key_usage = _extension(certificate, x509.BasicConstraints), _extension(certificate, x509.KeyUsage)
    if (constraints is not None and constraints.ca) or (key_usage is not None and key_usage.key_cert_sign):
        raise ExternalCAFailure("returned a CA certificate", f"{remedy} Remove its CA settings.")
    if key_usage is not None and not key_usage.digital_signature:
        raise ExternalCAFailure("returned a certificate without the usage `digital signature`", remedy)
    if not set(profile.usages()) <= set(_extension(certificate, x509.ExtendedKeyUsage) or ()):
        raise ExternalCAFailure("returned a certificate that lacks `server auth` or `client auth`", remedy)


def _verify_dates(certificate: x509.Certificate, now: float) -> None:
    begin, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if not begin.timestamp() <= now <= end.timestamp() - REMAINING_SECONDS_MIN:
        raise ExternalCAFailure(
            f"returned a certificate that is valid from {_format(begin)} to {_format(end)}, "
            f"but this manager's current time is {_format(certificate_time(now))}",
            "Synchronize the clocks of cfssl and the managers, and give the signing profile an expiry of 1h or more.",
        )


def _extension(certificate: x509.Certificate, kind: type[_Extension]) -> _Extension | None:
    return next((ext.value for ext in certificate.extensions if isinstance(ext.value, kind)), None)


def _format(time: datetime) -> str:
    return utc_time(time, with_seconds=False)
