"""Parse the short syntax of published ports, shared by stack files and the CLI (pure)."""

import re
from collections.abc import Iterable
from ipaddress import IPv6Address, ip_address

from msgspec.structs import replace

from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.model.states import PublishMode

_SHORT = re.compile(
    r"(?:(?P<published>[0-9]{1,5}(?:-[0-9]{1,5})?)?:)?(?P<target>[0-9]{1,5}(?:-[0-9]{1,5})?)(?:/(?P<protocol>[a-z]*))?",
    re.IGNORECASE | re.ASCII,
)
_WITH_ADDRESS = re.compile(
    r"(?P<address>[0-9.]{7,15}|\[[0-9a-fA-F:.]{2,45}\]|[0-9a-fA-F]{0,4}:[0-9a-fA-F:]{1,40}(?=:[^:]*+:[^:]*+$)|(?=:.*:))"
    r":(?P<port>.*)",
    re.DOTALL,
)
"""IPv4, IPv6 with or without brackets, or empty, as left by an unset variable in `${ADDRESS}:443:443`."""
WILDCARD = "0.0.0.0"
"""In front of a port, it opens the port to everyone. Clients turn it into a label (common/specs/port_access.py)."""
LOOPBACK = "127.0.0.1"
_LOOPBACK_IPV4 = re.compile(r"127(?:\.(?:25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3}")
PROTOCOLS = ("tcp", "udp")
PORT_MAX = 65535
_REMEDY = "Write [[ADDRESS:]PUBLISHED:]TARGET[/tcp|udp], for example 8080:80 or 9000-9002:9000-9002/udp."


def parse_bound_port(text: str) -> tuple[PortConfig, ...]:
    """Return the ports in `[ADDRESS:]8080:80`, whose `host_ip` is that of `served_address`."""
    address, rest = split_address(text)
    host_ip = served_address(address)
    return tuple(replace(port, host_ip=host_ip) for port in parse_short_port(rest))


def served_address(address: str) -> str:
    """Return "", WILDCARD or an IPv4 loopback address for what a user has written. Raises InvalidArgument."""
    if not address:
        return ""
    try:
        parsed = ip_address(address)
    except ValueError as error:
        remedy = f"Write {LOOPBACK} to keep the port off the network, or {WILDCARD} to open it to everyone."
        raise InvalidArgument(f'"{address[:80]}" is not an IP address', remedy=remedy) from error
    if isinstance(parsed, IPv6Address):
        parsed = parsed.ipv4_mapped or parsed

    if parsed.is_unspecified:
        return WILDCARD
    if parsed.is_loopback:
        return str(parsed) if parsed.version == 4 else LOOPBACK
    raise InvalidArgument(
        f"a port cannot be published only on {address}: "
        "each node has its own addresses, and the service may run on any of them",
        remedy="To serve a LAN, VPC or VPN, remove the address, and list the target port in the service's label "
        f"com.pyswarm.ports.private. To keep the port off the network, write {LOOPBACK} instead.",
    )


def parse_short_port(text: str) -> tuple[PortConfig, ...]:
    """Return the ports in `8080:80`, `80`, `53:53/udp` or `8080-8082:80-82`, in ingress mode.

    A range of published ports with one target publishes that target on each of them, as Docker does.
    """
    match = _SHORT.fullmatch(text.strip())
    if match is None:
        hint = " To route a host name, write HOST:TARGET/https." if "." in text else ""
        raise InvalidArgument(f'"{text}" is not a port', remedy=_REMEDY + hint)
    protocol = check_protocol(match["protocol"] or "tcp")
    targets = port_range(match["target"], text)
    if match["published"] in (None, "0"):
        return tuple(PortConfig(protocol=protocol, target_port=target) for target in targets)
    published = port_range(match["published"], text)
    if len(targets) == 1:
        return tuple(PortConfig(protocol=protocol, target_port=targets[0], published_port=p) for p in published)
    if len(targets) != len(published):
        raise InvalidArgument(f'port "{text}" has ranges of different length', remedy=_REMEDY)
    return tuple(
        PortConfig(protocol=protocol, target_port=target, published_port=p)
        for target, p in zip(targets, published, strict=True)
    )


def split_address(text: str) -> tuple[str, str]:
    """Split `127.0.0.1:8080:80` into its address, which may be "", and the rest."""
    match = _WITH_ADDRESS.fullmatch(text.strip())
    if match is None:
        return "", text
    return match["address"].strip("[]"), match["port"]


def is_loopback_ipv4(address: str) -> bool:
    """Whether a text is an address in 127.0.0.0/8 that a client can connect to, in its canonical form."""
    return _LOOPBACK_IPV4.fullmatch(address) is not None and address not in ("127.0.0.0", "127.255.255.255")


def is_chosen_by_node(port: PortConfig) -> bool:
    """Whether each task's node chooses a free published port for this entry."""
    return port.publish_mode is PublishMode.HOST and not port.published_port


def with_host_ports(ports: Iterable[PortConfig], host_ports: Iterable[int]) -> tuple[PortConfig, ...]:
    """Return a task's ports with the numbers that its node chose (`TaskStatus.host_ports`), where known."""
    numbers = iter(host_ports)
    return tuple(replace(port, published_port=next(numbers, 0)) if is_chosen_by_node(port) else port for port in ports)


def check_protocol(text: str) -> str:
    protocol = text.lower()
    if protocol not in PROTOCOLS:
        raise InvalidArgument(f'protocol "{text}" is not supported', remedy="Use tcp or udp.")
    return protocol


def port_range(text: str, entry: str, *, remedy: str = _REMEDY) -> range:
    """Return the ports in `80` or `80-82`, which is a part of `entry`. Raises InvalidArgument."""
    first, dash, last = text.partition("-")
    start, end = (whole_number(part, maximum=PORT_MAX) for part in (first, last if dash else first))
    if not start or not end or end < start:
        raise InvalidArgument(
            f'port "{entry}" is not between 1 and {PORT_MAX}, or its range is reversed', remedy=remedy
        )
    return range(start, end + 1)
