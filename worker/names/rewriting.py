"""The table that leads a container's questions from 127.0.0.11 to `pyswarm-names`, as netlink messages (pure).

    chain questions (route, output)     to 127.0.0.11 port 53: from the container's address to the server's, untracked
    chain answers (filter, input)       from the server's port 53: from 127.0.0.11 to 127.0.0.1
    chain untracked (prerouting)        from the server: untracked, also where the container has rules of its own

Addresses are exchanged in each packet and nothing is tracked, so two questions from one port cannot race for an entry.
An answer gets the loopback's addresses after it was routed: the kernel goes on refusing those from outside.

Encoded by hand, and once: libnftables takes several times as long as the kernel, for every container. Formats:
linux/netfilter/nfnetlink.h and nf_tables.h; `nft --debug=netlink list ruleset` shows the same steps.
"""

from functools import cache
from ipaddress import IPv4Address
from typing import Final

from pyswarm.proto.codec.name_servers import OWN_RESOLVER
from pyswarm.worker.names.rules import TABLE
from pyswarm.worker.network import nftnetlink
from pyswarm.worker.network.data_path import NAME_SERVER
from pyswarm.worker.network.netlink import attribute, nested, text
from pyswarm.worker.network.nftnetlink import APPEND, CREATE, DELETE_TABLE, GET_TABLE, NEW_CHAIN, NEW_RULE, NEW_TABLE

_PREROUTING, _INPUT, _OUTPUT, _RAW = 0, 1, 3, -300
_REGISTER, _EQUAL, _UNEQUAL, _PROTOCOL_KEY = 1, 0, 1, 16
_IP_HEADER, _TRANSPORT_HEADER = 1, 2
_FRAGMENT_AT, _CHECKSUM_AT, _SOURCE_AT, _DESTINATION_AT = 6, 10, 12, 16
_SOURCE_PORT_AT, _DESTINATION_PORT_AT = 0, 2
_UDP_AND_TCP = (b"\x11", b"\x06")

_PLACEHOLDER: Final = b"\xf1\xf2\xf3\xf4"
"""Stands for the container's address, and is nowhere else in the messages."""


def installation(address: IPv4Address, *, is_replacing: bool) -> bytes:
    """Return one transaction that makes the table. The kernel answers only what it refuses."""
    return _transaction(is_replacing).replace(_PLACEHOLDER, address.packed)


@cache
def inquiry() -> bytes:
    """Return what the kernel refuses when there is no such table."""
    return _message(GET_TABLE, 0, text(1, TABLE))


@cache
def _transaction(is_replacing: bool) -> bytes:
    resolver, server, loopback = (IPv4Address(each).packed for each in (OWN_RESOLVER, NAME_SERVER, "127.0.0.1"))
    notrack = _step("notrack")
    from_server, to_resolver = _has(_IP_HEADER, _SOURCE_AT, server), _has(_IP_HEADER, _DESTINATION_AT, resolver)
    there = _set(_SOURCE_AT, _PLACEHOLDER) + _set(_DESTINATION_AT, server) + notrack
    back = _set(_SOURCE_AT, resolver) + _set(_DESTINATION_AT, loopback)
    questions = [to_resolver + _port_53(each, _DESTINATION_PORT_AT) + there for each in _UDP_AND_TCP]
    # Pieces of a datagram but the first have no ports.
    kinds = [_is_later_piece(), *(_port_53(each, _SOURCE_PORT_AT) for each in _UDP_AND_TCP)]
    return nftnetlink.transaction(
        [
            _message(DELETE_TABLE, 0, text(1, TABLE)) if is_replacing else b"",
            _message(NEW_TABLE, CREATE, text(1, TABLE)),
            _chain("questions", "route", _OUTPUT, questions),
            _chain("answers", "filter", _INPUT, [from_server + kind + back for kind in kinds]),
            _chain("untracked", "filter", _PREROUTING, [from_server + notrack]),
        ]
    )


def _chain(name: str, kind: str, hook: int, rules: list[bytes]) -> bytes:
    table = text(1, TABLE)
    chain = _message(NEW_CHAIN, CREATE, table + text(3, name) + nested(4, _numbers(hook, _RAW)) + text(7, kind))
    return chain + b"".join(_message(NEW_RULE, CREATE | APPEND, table + text(2, name) + nested(4, r)) for r in rules)


def _port_53(protocol: bytes, at: int) -> bytes:
    is_protocol = _step("meta", _numbers(_REGISTER, _PROTOCOL_KEY)) + _compare(_EQUAL, protocol)
    return is_protocol + _has(_TRANSPORT_HEADER, at, (53).to_bytes(2))


def _is_later_piece() -> bytes:
    offset = _step("bitwise", _numbers(_REGISTER, _REGISTER, 2), _value(4, b"\x1f\xff"), _value(5, bytes(2)))
    return _step("payload", _numbers(_REGISTER, _IP_HEADER, _FRAGMENT_AT, 2)) + offset + _compare(_UNEQUAL, bytes(2))


def _has(header: int, at: int, value: bytes) -> bytes:
    return _step("payload", _numbers(_REGISTER, header, at, len(value))) + _compare(_EQUAL, value)


def _set(at: int, address: bytes) -> bytes:
    """The kernel mends the header's checksum, and that of UDP or TCP, which covers the addresses too."""
    by_internet_checksum = with_pseudo_header = 1
    where = _numbers(_IP_HEADER, at, 4, _REGISTER, by_internet_checksum, _CHECKSUM_AT, with_pseudo_header, first=2)
    return _step("immediate", _numbers(_REGISTER), _value(2, address)) + _step("payload", where)


def _compare(how: int, value: bytes) -> bytes:
    return _step("cmp", _numbers(_REGISTER, how), _value(3, value))


def _step(name: str, *attributes: bytes) -> bytes:
    return nested(1, text(1, name), nested(2, *attributes))


def _message(kind: int, flags: int, attributes: bytes) -> bytes:
    return nftnetlink.message(kind, "ip", attributes, flags=flags)


def _numbers(*values: int, first: int = 1) -> bytes:
    """Return attributes of kinds that follow each other."""
    return b"".join(attribute(kind, value.to_bytes(4, signed=True)) for kind, value in enumerate(values, first))


def _value(kind: int, value: bytes) -> bytes:
    return nested(kind, attribute(1, value))
