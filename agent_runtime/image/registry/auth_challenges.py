"""Parse the `WWW-Authenticate` challenges of a registry's 401 response (RFC 9110, 11.6.1). Pure."""

import re
from collections.abc import Iterable

from msgspec import Struct

_PART = re.compile(
    r"""([\w!#$%&'*+.^`|~-]+)(?:\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s,"]*)))?""",
    re.ASCII,
)
"""A scheme, or the name of a parameter with its value."""
_ESCAPED = re.compile(r"\\(.)")


class Challenge(Struct, frozen=True):
    """One authentication scheme with its parameters. `scheme` and parameter names are in lower case."""

    scheme: str
    parameters: dict[str, str] = {}


def read_challenges(headers: Iterable[str]) -> list[Challenge]:
    """Return the challenges in their order. A header may hold several, and their parameters need no quotes."""
    challenges: list[Challenge] = []
    for header in headers:
        parameters: dict[str, str] | None = None
        for part in _PART.finditer(header):
            name, quoted, plain = part.groups()
            if quoted is None and plain is None:
                parameters = {}
                challenges.append(Challenge(name.lower(), parameters))
            elif parameters is not None:  # a parameter without a scheme is ignored
                parameters[name.lower()] = plain if quoted is None else _ESCAPED.sub(r"\1", quoted)
    return challenges
