"""Parse and format the options of a route, for stack files, Kubernetes manifests and the CLI (pure).

Their limits, and the rules for combining them, are in validation/route_options.py.
"""

import math
from collections.abc import Callable, Mapping
from ipaddress import IPv6Interface, ip_interface
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.values.routes import ANY_HOST, parse_host, parse_path
from pyswarm.common.values.units import format_duration, format_exact_bytes, parse_bytes, parse_long_duration
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import NO_INHERITANCE, NO_OPTIONS, RouteOptions

DAY_SECONDS: Final = 86400
HSTS_DEFAULT_SECONDS: Final = 365 * DAY_SECONDS

BACKENDS: Final = {"http": "", "https": "https", "h2c": "h2c", "h2": "h2", "grpc": "h2c", "grpcs": "h2"}
"""The values that users may write for `backend`, and how each is stored."""

_NETWORK_CHARACTERS_MAX: Final = 64


def parse_redirect(text: str) -> str:
    if not text or ANY_HOST in text or "/" in text or ":" in text:
        raise InvalidArgument(
            f"cannot redirect to {text!r}",
            remedy="Give one host name, such as example.com, without a scheme, port or path. "
            "The redirect keeps the request's path and query.",
        )
    return parse_host(text)


def parse_secret_name(text: str) -> str:
    """Refuse an empty name, as left by an unset variable, since the route would then be open."""
    if not text.strip():
        raise InvalidArgument("the name of the secret is empty", remedy="Name a secret in htpasswd format.")
    return text


def parse_network(text: str) -> str:
    """Return an IPv4 or IPv6 network in normalized CIDR notation. A single address becomes a /32 or /128."""
    try:
        interface = ip_interface(text.strip() if len(text) <= _NETWORK_CHARACTERS_MAX and "%" not in text else "")
    except ValueError:
        raise InvalidArgument(
            f"{text!r} is not an IP address or network",
            remedy="Write one address or network, such as 192.0.2.7, 10.0.0.0/8 or 2001:db8::/32.",
        ) from None
    if isinstance(interface, IPv6Interface) and interface.ipv4_mapped:
        raise InvalidArgument(f"{text!r} is an IPv4-mapped address", remedy="Write it in IPv4 notation.")
    if interface.ip != interface.network.network_address:
        raise InvalidArgument(
            f"the network {text!r} has host bits set",
            remedy=f"Write {interface.ip} for that one address, or {interface.network} for the whole network.",
        )
    return str(interface.network)


def parse_hsts(text: str) -> int:
    """Return the seconds in a duration, one year for `true`, and 0 for `false`."""
    switch = {"true": HSTS_DEFAULT_SECONDS, "false": 0}.get(text.lower())
    try:
        return math.ceil(parse_long_duration(text)) if switch is None else switch
    except InvalidArgument as error:
        raise InvalidArgument(error.message, remedy="Write true for one year, or a duration such as 30d.") from error


def parse_inherit(text: str) -> str:
    if text.startswith("/"):
        return parse_path(text) or "/"
    if text.lower() not in ("true", NO_INHERITANCE):
        raise InvalidArgument(
            f"cannot inherit from {text!r}",
            remedy="Write true for the host's route, the path of another route such as /admin, or false.",
        )
    return "/" if text.lower() == "true" else NO_INHERITANCE


def parse_backend(text: str) -> str:
    if text.lower() not in BACKENDS:
        raise InvalidArgument(f"unknown backend protocol {text!r}", remedy=f"Use one of {', '.join(BACKENDS)}.")
    return BACKENDS[text.lower()]


def _format_seconds(seconds: float) -> str:
    return format_duration(seconds) if seconds % DAY_SECONDS else f"{int(seconds) // DAY_SECONDS}d"


class ValueOption(NamedTuple):
    field: str
    parse: Callable[[str], Any]
    format: Callable[[Any], str] = str


VALUE_OPTIONS: Final[Mapping[str, ValueOption]] = {
    "redirect": ValueOption("redirect", parse_redirect),
    "inherit": ValueOption("inherit", parse_inherit, lambda path: "true" if path == "/" else path),
    "basic_auth": ValueOption("basic_auth", parse_secret_name),
    "backend": ValueOption("backend", parse_backend),
    "hsts": ValueOption("hsts_seconds", parse_hsts, _format_seconds),
    "timeout": ValueOption("timeout_seconds", parse_long_duration, _format_seconds),
    "websocket_timeout": ValueOption("websocket_timeout_seconds", parse_long_duration, _format_seconds),
    "max_body_size": ValueOption("max_body_bytes", parse_bytes, format_exact_bytes),
}
"""The options with a single value, by their key in stack files. `--publish` has dashes in place of underscores."""

SWITCH_OPTIONS: Final = ("strip_prefix", "sticky", "compress", "cors_preflight")
PROTECTION_KEYS: Final = ("basic_auth", "allow")
OPTION_KEYS: Final = (*VALUE_OPTIONS, *SWITCH_OPTIONS, "allow", "response_headers")


def format_options(options: RouteOptions) -> list[str]:
    """Return the options that are set, as `--publish` takes them: `basic-auth=staff`, `compress`."""
    pairs: list[tuple[str, str]] = [
        (key, f"={option.format(value)}")
        for key, option in VALUE_OPTIONS.items()
        if (value := getattr(options, option.field))
    ]
    pairs += [("allow", f"={network}") for network in options.allow]
    pairs += [(key, "") for key in SWITCH_OPTIONS if getattr(options, key)]
    pairs += [("response_headers", f"={header.name}={header.value}") for header in options.response_headers]
    return [key.replace("_", "-") + value for key, value in pairs]


def option_keys(options: RouteOptions) -> list[str]:
    """Return the stack file keys of the options that are set."""
    return [key for key in OPTION_KEYS if getattr(options, VALUE_OPTIONS[key].field if key in VALUE_OPTIONS else key)]


def lost_protection(old: RouteOptions, new: RouteOptions) -> list[str]:
    """Return the keys of the options that restrict access in `old` and are unset in `new`."""
    keys = [key for key in PROTECTION_KEYS if getattr(old, key) and not getattr(new, key)]
    return keys or (["inherit"] if old.inherits and not (new.inherits or new.is_protected) else [])


def redirect_options(options: RouteOptions) -> RouteOptions:
    """Return the options without those that apply only to forwarded requests."""
    fields = ("redirect", "inherit", "basic_auth", "allow", "hsts_seconds", "response_headers")
    return replace(NO_OPTIONS, **{field: getattr(options, field) for field in fields})
