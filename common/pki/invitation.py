"""Invitations for users: `SWMINV-1-<digest>-<secret>` (pure).

The parts are those of a join token. The digest pins the trusted roots, which the client downloads unauthenticated. The
secret proves the right to register one key; the managers store only its digest.
"""

import hashlib
import re

from msgspec import Struct

from pyswarm.common.pki.join_token import SECRET_LENGTH, root_digest
from pyswarm.common.values.base36 import encode_base36
from pyswarm.proto.errors import InvalidArgument

SECRET_BYTES = 16
_PREFIX = "SWMINV-"
_PATTERN = re.compile(r"SWMINV-1-([0-9a-z]{50})-([0-9a-z]{25})")
_REMEDY = "Copy the whole invitation that `pyswarm user create` or `pyswarm user invite` printed."


class InvitationToken(Struct, frozen=True):
    digest: str
    secret: str

    @property
    def secret_digest(self) -> str:
        """The digest that the managers store. The secret has 128 random bits, so it needs no salt or slow hash."""
        return hashlib.sha256(self.secret.encode()).hexdigest()

    def __str__(self) -> str:
        return f"{_PREFIX}1-{self.digest}-{self.secret}"

    def __repr__(self) -> str:
        return f"InvitationToken(digest={self.digest!r}, secret=…)"  # the secret must never be logged


def make_invitation(bundle_pem: str, secret: bytes) -> InvitationToken:
    """Return the invitation for the trusted roots and `SECRET_BYTES` random bytes."""
    assert len(secret) == SECRET_BYTES
    return InvitationToken(root_digest(bundle_pem), encode_base36(int.from_bytes(secret, "big"), SECRET_LENGTH))


def parse_invitation(text: str) -> InvitationToken:
    """Return the parts of an invitation. Raises InvalidArgument with the reason, without quoting the text."""
    text = text.strip()
    if match := _PATTERN.fullmatch(text):
        return InvitationToken(match[1], match[2])
    if text.startswith("SWMTKN-"):
        raise InvalidArgument("invalid invitation: this is a join token, which is for nodes", remedy=_REMEDY)
    if not text.startswith(_PREFIX):
        raise InvalidArgument(f"invalid invitation: it does not begin with {_PREFIX}", remedy=_REMEDY)
    if not text.startswith(f"{_PREFIX}1-"):
        raise InvalidArgument("the invitation has an unsupported version", remedy="Upgrade pyswarm on this machine.")
    raise InvalidArgument("the invitation is damaged: it was probably not copied completely", remedy=_REMEDY)
