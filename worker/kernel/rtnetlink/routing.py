"""Requests about routes and routing rules, IPv4 and IPv6 (no I/O). Formats: linux/rtnetlink.h, linux/fib_rules.h."""

import socket
import struct
from typing import NamedTuple

from pyswarm.worker.kernel.netlink import attribute, attributes, nested
from pyswarm.worker.kernel.rtnetlink import wire
from pyswarm.worker.kernel.rtnetlink.wire import NEW, PUT, Request

_NEWROUTE, _DELROUTE, _GETROUTE, _NEWRULE, _DELRULE, _GETRULE = 24, 25, 26, 32, 33, 34
_DESTINATION, _LINK, _GATEWAY, _METRIC, _SOURCE, _METRICS, _TABLE = 1, 4, 5, 6, 7, 8, 15
_METRIC_LOCKED, _METRIC_MTU = 1, 2
_RULE_PRIORITY, _RULE_MARK, _RULE_TABLE, _RULE_MASK, _RULE_PROTOCOL = 6, 10, 15, 16, 21
_TO_TABLE = 1
_SCOPE_LINK, _SCOPE_HOST, _SCOPE_ANY = 253, 254, 255
_ON_LINK = 4
_DEFAULT_METRIC: dict[int, int] = {socket.AF_INET: 0, socket.AF_INET6: 1024}

MAIN_TABLE, LOCAL_TABLE = 254, 255
KERNEL_PROTOCOL, STATIC_PROTOCOL = 2, 4
"""The protocol field of a route or rule, which identifies its creator."""

UNICAST, LOCAL, UNREACHABLE = 1, 2, 7
"""Kinds of routes."""

_HEADER = struct.Struct("=BBBBBBBBI")


class Route(NamedTuple):
    """`destination` is the first address of a subnet: "0.0.0.0" or "::" with length 0 for all.

    `is_on_link`: the gateway is a neighbour on `link`, whatever its address. An `mtu` or `metric` of 0 is the default.
    """

    destination: str
    prefix_length: int
    link: int = 0
    gateway: str = ""
    is_on_link: bool = False
    mtu: int = 0
    source: str = ""
    table: int = MAIN_TABLE
    protocol: int = STATIC_PROTOCOL
    kind: int = UNICAST
    metric: int = 0


class Rule(NamedTuple):
    """Packets whose mark has the bits of `mark` within `mask` are routed by `table`."""

    family: int
    priority: int
    table: int
    mark: int = 0
    mask: int = 0
    protocol: int = KERNEL_PROTOCOL


def put_route(route: Route) -> Request:
    """Add a route, replacing any existing route to the same destination."""
    is_direct = route.kind == UNICAST and not route.gateway
    return _NEWROUTE, PUT, _route(route, _SCOPE_LINK if is_direct else _SCOPE_HOST if route.kind == LOCAL else 0)


def new_route(route: Route) -> Request:
    """Add a route unless there is one to the same destination."""
    return _NEWROUTE, NEW, put_route(route)[2]


def del_route(route: Route) -> Request:
    return _DELROUTE, 0, _route(route._replace(mtu=0, is_on_link=False), _SCOPE_ANY)


def local_route(destination: str, prefix_length: int, link: int) -> Route:
    """Return the route by which the kernel delivers packets for its own addresses to its sockets."""
    return Route(destination, prefix_length, link, table=LOCAL_TABLE, protocol=KERNEL_PROTOCOL, kind=LOCAL)


def get_routes(family: int, table: int, link: int) -> Request:
    """Return a dump request for a table's routes through a link; 0 means all links."""
    filters = wire.number(_TABLE, table) + (wire.number(_LINK, link) if link else b"")
    return _GETROUTE, 0, _HEADER.pack(family, 0, 0, 0, 0, 0, 0, 0, 0) + filters


def decode_route(body: bytes) -> Route | None:
    """Return None for a route that is neither IPv4 nor IPv6."""
    family, length, _, _, _, protocol, _, kind, flags = _HEADER.unpack_from(body)
    if family not in _DEFAULT_METRIC:
        return None
    attrs = attributes(body[_HEADER.size :])
    metric = wire.read_number(attrs.get(_METRIC))
    return Route(
        destination=wire.read_address(attrs.get(_DESTINATION)) or ("0.0.0.0" if family == socket.AF_INET else "::"),
        prefix_length=length,
        link=wire.read_number(attrs.get(_LINK)) if kind == UNICAST else 0,
        gateway=wire.read_address(attrs.get(_GATEWAY)),
        is_on_link=bool(flags & _ON_LINK),
        mtu=wire.read_number(attributes(attrs.get(_METRICS, b"")).get(_METRIC_MTU)),
        source=wire.read_address(attrs.get(_SOURCE)),
        table=wire.read_number(attrs.get(_TABLE)),
        protocol=protocol,
        kind=kind,
        metric=0 if metric == _DEFAULT_METRIC[family] else metric,
    )


def new_rule(rule: Rule) -> Request:
    body = _HEADER.pack(rule.family, 0, 0, 0, 0, 0, 0, _TO_TABLE, 0)
    body += wire.number(_RULE_PRIORITY, rule.priority) + wire.number(_RULE_TABLE, rule.table)
    if rule.mask:
        body += wire.number(_RULE_MARK, rule.mark) + wire.number(_RULE_MASK, rule.mask)
    return _NEWRULE, NEW, body + attribute(_RULE_PROTOCOL, bytes([rule.protocol]))


def del_rule(rule: Rule) -> Request:
    return _DELRULE, 0, new_rule(rule)[2]


def get_rules(family: int) -> Request:
    return _GETRULE, 0, _HEADER.pack(family, 0, 0, 0, 0, 0, 0, 0, 0)


def decode_rule(body: bytes) -> Rule:
    """Decode a rule; its other selectors are ignored."""
    attrs = attributes(body[_HEADER.size :])
    numbers = (wire.read_number(attrs.get(kind)) for kind in (_RULE_PRIORITY, _RULE_TABLE, _RULE_MARK, _RULE_MASK))
    priority, table, mark, mask = numbers
    return Rule(body[0], priority, table, mark, mask, attrs.get(_RULE_PROTOCOL, b"\0")[0])


def _route(route: Route, scope: int) -> bytes:
    family, flags = wire.family_of(route.destination), _ON_LINK if route.is_on_link else 0
    parts = [
        _HEADER.pack(family, route.prefix_length, 0, 0, 0, route.protocol, scope, route.kind, flags),
        wire.number(_TABLE, route.table),
        wire.address(_DESTINATION, route.destination),
    ]
    if route.link:
        parts.append(wire.number(_LINK, route.link))
    if route.gateway:
        parts.append(wire.address(_GATEWAY, route.gateway))
    if route.source:
        parts.append(wire.address(_SOURCE, route.source))
    if route.metric:
        parts.append(wire.number(_METRIC, route.metric))
    if route.mtu:
        # IPv6 forwarding honours a route's MTU only if it is locked.
        lock = wire.number(_METRIC_LOCKED, 1 << _METRIC_MTU) if family == socket.AF_INET6 else b""
        parts.append(nested(_METRICS, lock, wire.number(_METRIC_MTU, route.mtu)))
    return b"".join(parts)
