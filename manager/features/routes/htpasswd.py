"""Parse the secret of a route's `basic_auth`, and estimate what its hashes cost the proxy (pure).

HAProxy passes hashes to the C library's crypt(), so only those that both glibc and musl know are accepted.
No message quotes the file: a malformed line may be a password.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import webencodings

from pyswarm.proto.errors import InvalidArgument

BCRYPT_COST_MAX: Final = 10
SHA_ROUNDS_MAX: Final = 50_000
USER_BYTES_MAX: Final = 64

LOAD_MILLISECONDS_MAX: Final = 2500
"""HAProxy computes every hash once while it loads its files, which delays the changes of all routes."""

_MILLISECONDS_MIN: Final = 4
"""With the limits on load time, this also bounds the number of users."""

_BCRYPT = re.compile(r"\$2[aby]\$(0[4-9]|[12][0-9]|3[01])\$[./A-Za-z0-9]{53}")
_SHA_CRYPT = re.compile(r"\$([56])\$(?:rounds=([1-9][0-9]{3,8})\$)?[./A-Za-z0-9]{1,16}\$([./A-Za-z0-9]+)")
_SHA_CRYPT_CHARACTERS: Final = {"5": 43, "6": 86}
_UNSUPPORTED: Final = {"$apr1$": "Apache's MD5", "$1$": "MD5", "{SHA}": "SHA-1", "$y$": "yescrypt", "$argon2": "Argon2"}

_REMEDY: Final = "Write one line for each user with `htpasswd -nB USER`."


@dataclass(frozen=True, slots=True, repr=False)
class PasswordFile:
    """`hashes` is by user. `check_milliseconds` estimates the slowest of them, and `load_milliseconds` their sum."""

    hashes: Mapping[str, str]
    check_milliseconds: int
    load_milliseconds: int


def parse_htpasswd(data: bytes) -> PasswordFile:
    """Raises InvalidArgument."""
    hashes: dict[str, str] = {}
    costs = []
    for number, line in enumerate(map(str.strip, _decode(data).split("\n")), start=1):
        if not line or line.startswith("#"):
            continue
        user, colon, rest = line.partition(":")
        if not (user and colon):
            raise InvalidArgument(f"line {number} is not USER:HASH", remedy=_REMEDY)
        if not user.isprintable() or len(user.encode()) > USER_BYTES_MAX:
            raise InvalidArgument(
                f"line {number} has an invalid user name",
                remedy=f"Use at most {USER_BYTES_MAX} bytes of printable characters.",
            )
        if user in hashes:
            raise InvalidArgument(f"line {number} repeats a user", remedy="Keep one line for each user.")
        hashes[user] = rest.partition(":")[0]  # nginx allows a comment as a third field
        costs.append(max(_MILLISECONDS_MIN, _milliseconds(hashes[user], number)))
    if not hashes:
        raise InvalidArgument("it has no user", remedy=_REMEDY)
    if sum(costs) > LOAD_MILLISECONDS_MAX:
        raise InvalidArgument(
            f"its {len(hashes)} hashes would delay each reload of the proxy by about {sum(costs) / 1000:.1f} s",
            remedy=f"Use fewer users or cheaper hashes: {LOAD_MILLISECONDS_MAX // _MILLISECONDS_MIN} users fit with "
            "`htpasswd -nB USER`.",
        )
    return PasswordFile(hashes, max(costs), sum(costs))


def _decode(data: bytes) -> str:
    """Windows PowerShell redirects output as UTF-16."""
    try:
        text, _ = webencodings.decode(data, "utf-8", errors="strict")
    except UnicodeDecodeError:
        raise InvalidArgument("it is not text in UTF-8 or UTF-16", remedy=_REMEDY) from None
    return text


def _milliseconds(password_hash: str, line_number: int) -> int:
    if match := _BCRYPT.fullmatch(password_hash):
        if (cost := int(match[1])) <= BCRYPT_COST_MAX:
            return (1 << cost) // 16
        problem = f"bcrypt with cost {cost}, and the proxy's limit is {BCRYPT_COST_MAX}"
    elif (match := _SHA_CRYPT.fullmatch(password_hash)) and len(match[3]) == _SHA_CRYPT_CHARACTERS[match[1]]:
        if (rounds := int(match[2] or 5000)) <= SHA_ROUNDS_MAX:
            return rounds // 500  # for a long password, which takes several times as long as a short one
        problem = f"SHA-crypt with {rounds:,} rounds, and the proxy's limit is {SHA_ROUNDS_MAX:,}"
    elif name := next((name for prefix, name in _UNSUPPORTED.items() if password_hash.startswith(prefix)), ""):
        problem = f"a hash in {name}, but the proxy accepts only bcrypt and SHA-crypt"
    else:
        problem = "no complete bcrypt or SHA-crypt hash"
    raise InvalidArgument(f"line {line_number} has {problem}", remedy=_REMEDY)
