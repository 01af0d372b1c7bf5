"""Read a request's target: the API's version, the path and the query. Pure."""

import posixpath
import re
from dataclasses import dataclass
from typing import Final
from urllib.parse import parse_qs, quote, unquote

from pyswarm.common.docker_api.versions import OLDEST, UNVERSIONED_OLDEST, version_text
from pyswarm.proto.errors import InvalidArgument

FIELDS_MAX: Final = 10_000

_VERSIONED = re.compile(r"/v([0-9]{1,9})(?:\.([0-9]{1,9}))?(?:\.[0-9]{1,9})?(?=/)")
_ABSOLUTE = re.compile(r"[a-z+]{1,16}://[^/]*")


@dataclass(frozen=True)
class Target:
    """A parsed request target. `redirect_to` is the redirect location if the path contains `//` or `..`."""

    version: tuple[int, int]
    path: str
    query: dict[str, list[str]]
    redirect_to: str = ""
    oldest_version: tuple[int, int] = UNVERSIONED_OLDEST
    """The version whose retired fields the client still gets. It is `version`, unless the path has none."""


def read_target(target: str, newest: tuple[int, int]) -> Target:
    """Parse a request target. A path without an API version gets the version `newest`. Raises InvalidArgument."""
    raw_path, separator, query = target.partition("?")
    if absolute := _ABSOLUTE.match(raw_path):
        raw_path = raw_path[absolute.end() :]
    path = unquote(raw_path)
    clean = posixpath.normpath("/" + path.lstrip("/"))
    if path not in (clean, clean.rstrip("/") + "/"):
        return Target(newest, clean, {}, redirect_to=quote(clean, safe="/:@") + separator + query)
    version = newest
    if versioned := _VERSIONED.match(clean):
        version, clean = (int(versioned[1]), int(versioned[2] or 0)), clean[versioned.end() :]
    if version > newest:
        raise InvalidArgument(
            f"client version {version_text(version)} is too new. "
            f"Maximum supported API version is {version_text(newest)}"
        )
    if version < OLDEST:
        raise InvalidArgument(
            f"client version {version_text(version)} is too old. Minimum supported API version is "
            f"{version_text(OLDEST)}, please upgrade your client to a newer version"
        )
    try:
        fields = parse_qs(query, keep_blank_values=True, max_num_fields=FIELDS_MAX)
    except ValueError as error:
        raise InvalidArgument(f"invalid query: more than {FIELDS_MAX} parameters") from error
    return Target(version, clean, fields, oldest_version=version if versioned else min(version, UNVERSIONED_OLDEST))
