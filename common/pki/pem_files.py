"""Read certificates and private keys that users supply, as PEM or DER, and normalize them to PEM.

`cryptography` parses them, and ignores white space and text around the blocks. Errors never quote the content.
"""

import re
from pathlib import Path
from typing import Final

import webencodings
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from pyswarm.proto.errors import InvalidArgument

FILE_BYTES_MAX: Final = 64 * 1024

_LABEL: Final = re.compile(r"-----END ([A-Z0-9 ]+)-----")
_CERTIFICATE_REMEDY: Final = "Give a file that contains `-----BEGIN CERTIFICATE-----`, or the certificate as DER."
_KEY_REMEDY: Final = "Give a file that contains one `-----BEGIN PRIVATE KEY-----` block, or the key as DER."

X509_ERRORS: Final = (
    ValueError,
    TypeError,
    KeyError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
"""The errors that `cryptography` raises for a malformed certificate or request, some only when a field is read."""


def read_file(path: str) -> bytes:
    """Return the content of a certificate or key file, which may be a pipe. Raises InvalidArgument."""
    try:
        with Path(path).expanduser().open("rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except (OSError, ValueError, RuntimeError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise InvalidArgument(
            f"failed to read {path}: {reason}", remedy="Check the path and its permissions."
        ) from error
    if len(content) > FILE_BYTES_MAX:
        raise InvalidArgument(
            f"{path} is larger than {FILE_BYTES_MAX // 1024} KiB", remedy="Give a file with only this CA or key in it."
        )
    return content


def read_regular_file(path: str) -> bytes:
    """Like `read_file`, for a daemon, which a pipe or a terminal would block. Raises InvalidArgument."""
    try:
        is_file = Path(path).is_file()
    except OSError:  # the path is too long, for example
        is_file = False
    if not is_file:
        raise InvalidArgument(f"{path} is not a file on this node", remedy="Copy the file to the node first.")
    return read_file(path)


def parse_certificates(content: bytes, *, source: str) -> list[x509.Certificate]:
    """Return the distinct certificates in a file, at least one. `source` names the file. Raises InvalidArgument."""
    pem, labels = _as_pem(content)
    if labels and "CERTIFICATE" not in labels:
        raise InvalidArgument(f"{source} contains a {labels[0]} block, but no certificate", remedy=_CERTIFICATE_REMEDY)

    try:
        certificates = x509.load_pem_x509_certificates(pem) if labels else [x509.load_der_x509_certificate(content)]
        for certificate in certificates:
            check_well_formed(certificate)
    except X509_ERRORS as error:
        problem = "contains a damaged certificate" if labels else "contains no complete certificate"
        raise InvalidArgument(f"{source} {problem}", remedy=_CERTIFICATE_REMEDY) from error
    return list(dict.fromkeys(certificates))


def check_well_formed(certificate: x509.Certificate) -> None:
    """Read the fields that are parsed lazily, so that later reads cannot fail. Raises one of X509_ERRORS."""
    _ = certificate.subject.rfc4514_string(), certificate.issuer.rfc4514_string(), certificate.extensions
    _ = certificate.public_key(), certificate.not_valid_before_utc, certificate.not_valid_after_utc


def parse_private_key(content: bytes, *, source: str, skip_rsa_validation: bool = False) -> PrivateKeyTypes:
    """Return the only private key in a file (PKCS #8, PKCS #1 or SEC 1). Raises InvalidArgument.

    Validating an RSA key takes up to seconds. A caller that skips it must not sign with the key.
    """
    pem, labels = _as_pem(content)
    count = sum(label.endswith("PRIVATE KEY") for label in labels)
    if labels and not count:
        raise InvalidArgument(f"{source} contains a {labels[0]} block, but no private key", remedy=_KEY_REMEDY)
    if count > 1:
        raise InvalidArgument(f"{source} contains {count} private keys", remedy=_KEY_REMEDY)

    load = serialization.load_pem_private_key if labels else serialization.load_der_private_key
    try:
        return load(pem if labels else content, None, unsafe_skip_rsa_key_validation=skip_rsa_validation)
    except TypeError as error:
        raise InvalidArgument(
            f"the private key in {source} is encrypted",
            remedy="Pass it decrypted, for example as `<(openssl pkey -in FILE)`, which writes nothing to disk.",
        ) from error
    except (ValueError, UnsupportedAlgorithm) as error:
        problem = "contains a damaged or unsupported private key" if labels else "contains no complete private key"
        raise InvalidArgument(f"{source} {problem}", remedy=_KEY_REMEDY) from error


def certificate_to_pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def key_to_pem(key: PrivateKeyTypes) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


def _as_pem(content: bytes) -> tuple[bytes, list[str]]:
    """Return the content in UTF-8, and the labels of its PEM blocks. DER has none."""
    text, _ = webencodings.decode(content, "utf-8", errors="replace")
    return text.encode(), _LABEL.findall(text)
