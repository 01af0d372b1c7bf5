"""A user's credentials, and their one-line form for `PYSWARM_CREDENTIALS` (pure).

The line is `SWMCRD-1-` followed by zlib-compressed JSON in URL-safe base64 without padding. It needs no quoting in a
shell or a CI system, and zlib's checksum detects a line that was cut or changed.
"""

import base64
import zlib
from collections.abc import Callable, Sequence
from typing import Annotated, Final

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from pyswarm.common.pki.csr import make_csr
from pyswarm.proto.errors import InvalidArgument

PREFIX: Final = "SWMCRD-1-"
_JSON_BYTES_MAX: Final = 256 * 1024
_REMEDY: Final = "Use the whole line that `pyswarm user create --credentials` printed."


class Credentials(msgspec.Struct, frozen=True, kw_only=True):
    """`roots_pem` is the cluster's root bundle, and `addresses` are managers as HOST:PORT."""

    key_pem: str
    roots_pem: str
    addresses: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]

    def __repr__(self) -> str:
        return f"Credentials(addresses={self.addresses!r}, …)"


def new_credentials(register: Callable[[str], tuple[Sequence[str], str]]) -> str:
    """Make a key, and return its line. `register` takes its CSR, and returns the managers' addresses and root CAs."""
    key_pem, csr_pem = make_csr()
    addresses, roots_pem = register(csr_pem)
    return format_credentials(Credentials(key_pem=key_pem, roots_pem=roots_pem, addresses=tuple(addresses)))


def format_credentials(credentials: Credentials) -> str:
    packed = zlib.compress(msgspec.json.encode(credentials), level=9)
    return PREFIX + base64.urlsafe_b64encode(packed).decode().rstrip("=")


def parse_credentials(text: str, *, source: str) -> Credentials:
    """Parse a line, ignoring white space and quotes. Raises InvalidArgument, which names `source` and never `text`."""
    line = "".join(text.split()).strip("\"'")
    if not line:
        raise InvalidArgument(f"{source} is empty", remedy=_REMEDY)
    if line.startswith("SWMINV-"):
        raise InvalidArgument(
            f"{source} holds an invitation, not credentials",
            remedy="Redeem it with `pyswarm context create NAME --invitation - ADDRESS`.",
        )
    if not line.startswith("SWMCRD-"):
        raise InvalidArgument(f"{source} does not begin with {PREFIX}", remedy=_REMEDY)
    if not line.startswith(PREFIX):
        raise InvalidArgument(f"{source} has an unsupported version", remedy="Upgrade pyswarm on this machine.")
    try:
        credentials = msgspec.json.decode(_unpack(line.removeprefix(PREFIX)), type=Credentials)
        check_pem(credentials)
    except (ValueError, zlib.error, msgspec.DecodeError):
        # Omit the original exception, whose text could contain the key.
        raise InvalidArgument(f"{source} is damaged: it was probably not copied completely", remedy=_REMEDY) from None
    return credentials


def check_pem(credentials: Credentials) -> None:
    """Raise ValueError unless the key and the roots can be used."""
    try:
        key = serialization.load_pem_private_key(credentials.key_pem.encode(), password=None)
        x509.load_pem_x509_certificates(credentials.roots_pem.encode())
    except (TypeError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise ValueError("unusable key or root certificate") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ValueError("not an ECDSA key")


def _unpack(encoded: str) -> bytes:
    decompressor = zlib.decompressobj()
    packed = base64.b64decode(encoded + "=" * (-len(encoded) % 4), altchars=b"-_", validate=True)
    unpacked = decompressor.decompress(packed, _JSON_BYTES_MAX)
    if not decompressor.eof or decompressor.unused_data:
        raise ValueError("truncated, too long, or followed by other data")
    return unpacked
