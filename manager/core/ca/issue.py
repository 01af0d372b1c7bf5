"""Sign certificates with the CA's own key (no I/O). The CSR supplies the public key, and the profile all names."""

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from pyswarm.common.pki.pem_files import X509_ERRORS
from pyswarm.common.values.human import utc_time
from pyswarm.manager.core.ca.profile import Profile
from pyswarm.manager.core.ca.root import BACKDATE_SECONDS, certificate_time, key_from_pem, leaf_usage
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.objects import RootCA


def sign_locally(root: RootCA, csr_pem: str, profile: Profile, *, now: float, serial: int) -> x509.Certificate:
    """Return a certificate that is valid from an hour before `now`, and does not outlive the CA.

    Raises InvalidArgument for a request that is malformed, whose signature is wrong or whose key is not P-256.
    """
    issuer = x509.load_pem_x509_certificate(root.certificate_pem.encode())
    end = min(now + profile.expiry_seconds, issuer.not_valid_after_utc.timestamp())
    builder = (
        x509.CertificateBuilder()
        .issuer_name(issuer.subject)
        .subject_name(profile.subject())
        .public_key(public_key_of(csr_pem))
        .serial_number(serial)
        .not_valid_before(certificate_time(now - BACKDATE_SECONDS))
        .not_valid_after(certificate_time(end))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(leaf_usage(), critical=True)
        .add_extension(x509.ExtendedKeyUsage(profile.usages()), critical=False)
    )
    for extension in issuer.extensions:
        # Copied, not derived from the key: CAs compute their identifiers in different ways.
        if isinstance(extension.value, x509.SubjectKeyIdentifier):
            identifier = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(extension.value)
            builder = builder.add_extension(identifier, critical=False)
    if profile.hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(profile.alternative_names()), critical=False)
    return builder.sign(key_from_pem(root.key_pem), hashes.SHA256())


def public_key_of(csr_pem: str) -> ec.EllipticCurvePublicKey:
    """Return the key of a certificate request. Raises InvalidArgument."""
    try:
        request = x509.load_pem_x509_csr(csr_pem.encode())
        key = request.public_key()
        valid = request.is_signature_valid
    except (*X509_ERRORS, InvalidSignature) as error:
        raise InvalidArgument(f"the certificate request is malformed: {error}") from error
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise InvalidArgument("the certificate request's key is not ECDSA P-256")
    if not valid:
        raise InvalidArgument("the certificate request is not signed with its own key")
    return key


def check_clock(client_time: float, *, now: float, expiry_seconds: float) -> None:
    """Raise FailedPrecondition when a certificate issued at `now` would not be valid by the client's clock."""
    _check_between(now - BACKDATE_SECONDS, client_time, now + expiry_seconds, now=now)


def check_valid_for_client(certificate: x509.Certificate, client_time: float, *, now: float) -> None:
    """Like `check_clock`, but uses a certificate's actual dates: cfssl backdates by five minutes, not an hour."""
    begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    _check_between(begin, client_time, end, now=now)


def _check_between(begin: float, client_time: float, end: float, *, now: float) -> None:
    # This form of the comparison also rejects NaN.
    if not begin <= client_time <= end:
        raise FailedPrecondition(
            f"the joining machine's clock reads {_format_time(client_time)}, the cluster's "
            f"{_format_time(now)}: its certificate would not be valid there",
            remedy="Correct the clock (for example with chrony or systemd-timesyncd) and join again.",
        )


def _format_time(seconds: float) -> str:
    try:
        return utc_time(seconds)
    except (ValueError, OverflowError, OSError):
        # An unauthenticated client may send a value that is not a valid date.
        return f"{seconds:g} seconds since 1970"
