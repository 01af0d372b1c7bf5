"""Validate the data path settings and network problems that a node reports, before managers store them (pure).

A node's address, MTU and key are passed to other nodes, which configure their kernels with them. So only well-formed
values are stored, in canonical form. A node that reports invalid values keeps its session and its tasks, and `lacks`
explains why it gets no tasks with networks.
"""

from base64 import b64decode, b64encode
from collections.abc import Container, Iterable
from ipaddress import IPv4Network, IPv6Address, ip_address
from itertools import islice
from typing import Final

from msgspec.structs import replace

from pyswarm.proto.model.networks import DataPath, NetworkTrouble

ROUTED_MAX: Final = 64
ROUTED_PREFIX_MIN: Final = 8
"""A wider route is effectively a default route, and would leave no subnet to choose."""

MTU_MIN: Final = 576
MTU_MAX: Final = 65_535
"""The size that every IPv4 host accepts (RFC 791), and the largest possible packet."""

KEY_BYTES: Final = 32
_PEERS_MAX: Final = 100
PROBLEMS_MAX: Final = 16
TEXT_MAX: Final = 500

_QUOTED_LENGTH_MAX: Final = 60


def sanitize_data_path(reported: DataPath) -> DataPath:
    """Return the form in which a node's data path is stored."""
    routed = tuple(dict.fromkeys(filter(None, map(_routed, reported.routed[:ROUTED_MAX]))))
    address, lacks = _address(reported.address), printable_line(reported.lacks)
    if not address:
        unusable = f"its data path address {reported.address[:_QUOTED_LENGTH_MAX]!r} is not a unicast address"
        return DataPath(routed=routed, lacks=lacks or unusable)
    if reported.mtu < MTU_MIN:
        too_small = f"its data path interface has an MTU of {reported.mtu}, but tunnels need {MTU_MIN}"
        return DataPath(address, MTU_MIN, routed, lacks=lacks or too_small)
    public_key = _key(reported.public_key)
    return replace(
        reported,
        address=address,
        mtu=min(reported.mtu, MTU_MAX),
        routed=routed,
        public_key=public_key,
        lacks=lacks,
        local_address=_address(reported.local_address),
        can_encrypt=reported.can_encrypt and bool(public_key),
        rotated_key=_key(reported.rotated_key),
        next_key=_key(reported.next_key),
    )


def sanitize_problems(reported: Iterable[NetworkTrouble]) -> tuple[NetworkTrouble, ...]:
    """Return a node's network problems with bounded, printable content."""
    return tuple(
        replace(
            problem,
            what=printable_line(problem.what),
            remedy=printable_line(problem.remedy),
            silent_peers=problem.silent_peers[:_PEERS_MAX],
        )
        for problem in islice(reported, PROBLEMS_MAX)
    )


def storable_problems(problems: Iterable[NetworkTrouble], alive_numbers: Container[int]) -> tuple[NetworkTrouble, ...]:
    """Leave out the silence of peers that the leader does not hear either: their ports need no opening.

    A dead node stays a peer until it is marked down, which takes long after an outage or while evictions are held.
    """
    kept = (each for each in problems if not each.silent_peers or any(n in alive_numbers for n in each.silent_peers))
    return tuple(replace(problem, silent_peers=()) for problem in kept)


def _address(text: str) -> str:
    try:
        address = ip_address(text)
    except ValueError:
        return ""
    if isinstance(address, IPv6Address):
        # A zone is free text, and names an interface of the reporting node.
        is_unusable = bool(address.scope_id or address.ipv4_mapped or address.is_link_local)
    else:
        is_unusable = address.is_reserved  # class E addresses identify nodes inside the tunnels
    return "" if is_unusable or address.is_multicast or address.is_unspecified else str(address)


def _routed(text: str) -> str:
    try:
        network = IPv4Network(text, strict=False)
    except ValueError:
        return ""
    return str(network) if network.prefixlen >= ROUTED_PREFIX_MIN else ""


def _key(text: str) -> str:
    try:
        key = b64decode(text, validate=True)
    except ValueError:
        return ""
    return b64encode(key).decode() if len(key) == KEY_BYTES else ""


def printable_line(text: str) -> str:
    """Truncate a text that ends up on terminals, and replace its control characters."""
    return "".join(character if character.isprintable() else " " for character in text[:TEXT_MAX])
