"""Parse, normalize and format routes, for stack files, Kubernetes manifests and the CLI (pure).

The rules that involve the rest of a service are in validation/routes.py.
"""

import re
from typing import Final

from pyswarm.common.values.ports import PORT_MAX
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import Route

ROUTE_PROTOCOLS: Final = ("https", "http")
ANY_HOST: Final = "*"
"""How users write the empty host, which matches every host that no other route names."""

EXPIRING_DAYS: Final = 14
"""How many days before expiry to warn about a certificate from a secret, which the managers cannot renew."""

HOST_CHARACTERS_MAX: Final = 253
PATH_CHARACTERS_MAX: Final = 255

_LABEL = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_SEGMENT = re.compile(r"[A-Za-z0-9._~@:+-]+")
_REMEDY = "Write HOST[/PATH]:TARGET/https or /http, for example shop.example.com:8000/https."


def is_short_route(text: str) -> bool:
    """Whether an entry of `ports` or `--publish` is meant as a route. False for every valid port."""
    return text.strip().lower().endswith(("/https", "/http")) or "://" in text


def parse_short_route(text: str) -> Route:
    """Return the route in `shop.example.com:8000/https`, `example.com/api:80/https` or `*:80/http`."""
    rest, _, protocol = text.strip().rpartition("/")
    address, _, target = rest.rpartition(":")
    host, slash, path = address.partition("/")
    if "://" in text or protocol.lower() not in ROUTE_PROTOCOLS:
        raise InvalidArgument(f"{text!r} is not a route", remedy=_REMEDY)
    if not host:
        raise InvalidArgument(f"route {text!r} needs a host and a target port", remedy=_REMEDY)
    if host.rpartition(":")[2].isdecimal():
        raise InvalidArgument(f"route {text!r} has a published port, but routes use 80 and 443", remedy=_REMEDY)
    return Route(parse_host(host), parse_path(slash + path), parse_target_port(target), protocol.lower())


def parse_protocol(text: str) -> str:
    if text.lower() not in ROUTE_PROTOCOLS:
        raise InvalidArgument(f"a route cannot have the protocol {text!r}", remedy="Use https or http.")
    return text.lower()


def parse_target_port(text: str) -> int:
    port = whole_number(text, maximum=PORT_MAX)
    if not port:
        raise InvalidArgument(
            f"invalid target port {text!r} of a route",
            remedy=f"Give the one port, from 1 to {PORT_MAX}, on which the container serves HTTP.",
        )
    return port


def parse_host(text: str) -> str:
    """Return a host as routes store it: in lower case and Punycode, without a trailing dot, and "" for `*`."""
    if text == ANY_HOST:
        return ""
    host = text.removesuffix(".")
    if len(host) <= HOST_CHARACTERS_MAX:  # Punycode takes quadratic time.
        host = host.lower() if host.isascii() else _to_punycode(host)
    if len(host) > HOST_CHARACTERS_MAX:
        raise InvalidArgument(
            f"invalid route: the host is too long: {len(host)} characters", remedy=f"Use at most {HOST_CHARACTERS_MAX}."
        )
    labels = host.removeprefix("*.").split(".")
    if labels[-1].isdecimal() or host.startswith("["):
        raise InvalidArgument(
            f"the host {text!r} is an address, not a DNS name",
            remedy=f"Give a name, or {ANY_HOST} with http to answer requests for any host or address.",
        )
    if not all(map(_LABEL.fullmatch, labels)):
        raise InvalidArgument(
            f"the host {text!r} is not a valid DNS name",
            remedy="Use labels of up to 63 letters, digits and inner dashes, as in shop.example.com or *.example.com.",
        )
    return host


def _to_punycode(host: str) -> str:
    """Encode the labels that consist of letters, marks, digits and inner dashes, and leave the others to be refused.

    Python's `idna` codec implements IDNA 2003, which turns straße.example into a different domain than browsers do.
    """
    import stringprep
    import unicodedata

    def encode(label: str) -> str:
        is_word = all(c == "-" or unicodedata.category(c)[0] in "LMN" for c in label) and label == label.strip("-")
        if label.isascii() or not is_word or any(map(stringprep.in_table_b1, label)):  # B.1: invisible characters
            return label
        return "xn--" + label.encode("punycode").decode()

    # Lowercase each character separately, because str.lower() uses a special form for a word-final Greek sigma.
    lowered = "".join(map(str.lower, unicodedata.normalize("NFKC", host)))
    return ".".join(map(encode, unicodedata.normalize("NFC", lowered).split(".")))


def parse_path(text: str, *, is_exact: bool = False) -> str:
    """Return a path as routes store it. A prefix has no trailing slash; in an exact path the slash is significant."""
    if len(text) > PATH_CHARACTERS_MAX:
        raise InvalidArgument(
            f"invalid route: the path is too long: {len(text)} characters", remedy=f"Use at most {PATH_CHARACTERS_MAX}."
        )
    prefix = text.removesuffix("/")
    first, *segments = prefix.split("/")
    if first or not all(_SEGMENT.fullmatch(segment) and segment not in (".", "..") for segment in segments):
        raise InvalidArgument(
            f"invalid path {text!r}",
            remedy="Write a path such as /api/v1, with letters, digits and -._~@:+ between single slashes. "
            "It cannot be a pattern, or have . or .. as a segment.",
        )
    return (text or "/") if is_exact else prefix


def is_wildcard(host: str) -> bool:
    return host.startswith("*.")


def wildcard_of(host: str) -> str:
    return f"*.{host.partition('.')[2]}"


def route_key(route: Route) -> tuple[str, str, bool]:
    """Return what identifies a route. Two routes with one key conflict, whatever their protocols."""
    return route.host, route.path, route.is_exact_path


def enclosing_paths(route: Route) -> list[str]:
    """Return the paths whose routes would get this one's requests without it, longest first. The host's is ""."""
    ends = [index for index, character in enumerate(route.path + "/" * route.is_exact_path) if character == "/"]
    return [route.path[:end] for end in reversed(ends)]


def format_address(route: Route) -> str:
    """Return `shop.example.com/api`, with `*` for any host."""
    return (route.host or ANY_HOST) + route.path


def format_route(route: Route) -> str:
    """Return the short syntax, which shows no certificate, options or exactness; a URL if there is no target."""
    if not route.target_port:
        return f"{route.protocol}://{format_address(route)}"
    return f"{format_address(route)}:{route.target_port}/{route.protocol}"
