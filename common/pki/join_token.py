"""Join tokens: `SWMTKN-1-<digest>-<secret>` (pure; format of SwarmKit ca/config.go).

The digest is the SHA-256 of the root certificate as served, in 50 base-36 characters: it pins the first, otherwise
unauthenticated download. The secret is 16 random bytes in 25 base-36 characters: it proves the right to join in one
role.
"""

import hashlib
import hmac
import re
from functools import lru_cache

from msgspec import Struct

from pyswarm.common.values.base36 import encode_base36
from pyswarm.proto.errors import JoinTokenInvalid

DIGEST_LENGTH = 50
SECRET_LENGTH = 25
_PATTERN = re.compile(r"SWMTKN-1-([0-9a-z]{50})-([0-9a-z]{25})")


class JoinToken(Struct, frozen=True):
    digest: str
    secret: str

    def __str__(self) -> str:
        return f"SWMTKN-1-{self.digest}-{self.secret}"

    def __repr__(self) -> str:
        return f"JoinToken(digest={self.digest!r}, secret=…)"  # the secret must never be logged


@lru_cache(maxsize=8)
def root_digest(root_pem: str) -> str:
    """Return the digest of a root certificate's PEM text, ignoring surrounding white space."""
    number = int.from_bytes(hashlib.sha256(root_pem.strip().encode()).digest(), "big")
    return encode_base36(number, DIGEST_LENGTH)


def make_join_token(root_pem: str, secret: bytes) -> str:
    """Return the token for a root certificate and 16 random bytes."""
    if len(secret) != 16:
        raise ValueError(f"a token's secret has 16 bytes, not {len(secret)}")
    return str(JoinToken(root_digest(root_pem), encode_base36(int.from_bytes(secret, "big"), SECRET_LENGTH)))


def parse_join_token(text: str) -> JoinToken:
    """Return the parts of a token. Raises JoinTokenInvalid with the reason, without quoting the token."""
    if match := _PATTERN.fullmatch(text.strip()):
        return JoinToken(match[1], match[2])
    if not text.startswith("SWMTKN-"):
        raise JoinTokenInvalid("invalid join token: it does not begin with SWMTKN-")
    if not text.startswith("SWMTKN-1-"):
        raise JoinTokenInvalid("the join token has an unsupported version")
    raise JoinTokenInvalid("the join token is damaged: it was probably not copied completely")


def same_token(first: str, second: str) -> bool:
    """Compare two tokens in constant time."""
    return hmac.compare_digest(first.encode(), second.encode())
