"""The overlay's nftables sets and maps (pure): their names, parsing their elements, and scripts that change them."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pyswarm.worker.network.model import handshakes

TABLE: Final = handshakes.OVERLAY_TABLE

VIPS: Final = "vips"
"""Maps a virtual IP to the chain that draws its slot. A virtual IP without backends is absent.

On the proxy's network, the address of a task that is not serving is a virtual IP too, with the gateway as its backend.
"""
BACKENDS: Final = "backends"
"""Maps a virtual IP and a slot to an endpoint's address."""
HAIRPIN: Final = "selves"
"""Maps a local endpoint's address, as both source and destination, to its source address for hairpin traffic."""
SAME_SUBNET, PLAIN, ENCRYPTED = "same", "plain", "encrypted"
"""Sets of (source, destination) pairs in which both are the same subnet.

`SAME_SUBNET` covers all networks and decides which new connections are allowed. For the proxy's network, it pairs only
each proxy task's address with the subnet. `PLAIN` and `ENCRYPTED` cover the networks that each tunnel may carry.
"""
LOCAL_ENDPOINTS: Final = "here"
"""The addresses of local endpoints on `PLAIN` networks. A hash lookup is much cheaper per packet than ranges."""

Elements = dict[tuple[str, str], str]
"""Maps (set name, key) to the value, which is "" in a set that is not a map. The key implies the address family."""

BATCH_SIZE = 500
"""Maximum elements per transaction: libnftables needs 16 MiB to parse 10,000."""

_SUBNET_SETS = (SAME_SUBNET, PLAIN, ENCRYPTED)
_BLOCK_HEADER = re.compile(r"^\t(?:set|map|chain|flowtable) (\S+) \{", re.MULTILINE)
_ELEMENTS = re.compile(r"\t\telements = \{([^}]*)\}\n")
_HANDSHAKES = re.compile(r"^(\tset (?:asked|answered) \{\n)[^}]*(?:\}\n)?\t\}", re.MULTILINE)
"""The sets that the kernel fills. Newer versions of nft also list how many elements they have."""


class Listing(NamedTuple):
    """A parsed nft table listing: the names of its sets and chains, its elements, and the remaining text."""

    names: frozenset[str]
    elements: Elements
    frame: str


def family_of(address: str) -> str:
    """Return the family of the table that an address or a subnet belongs in."""
    return "ip6" if ":" in address else "ip"


def read(listing: str) -> Listing:
    listing = _HANDSHAKES.sub(r"\1\t}", listing)
    parts = _BLOCK_HEADER.split(listing)
    elements: Elements = {}
    for name, body in zip(parts[1::2], parts[2::2], strict=True):
        for block in _ELEMENTS.findall(body):
            for element in block.split(","):
                key, _, value = element.strip().partition(" : ")
                elements[name, key] = value
    return Listing(frozenset(parts[1::2]), elements, _ELEMENTS.sub("", listing))


def scripts(previous: Mapping[tuple[str, str], str], desired: Mapping[tuple[str, str], str]) -> Iterator[str]:
    """Yield the transactions that turn `previous` into `desired`. Between them, no virtual IP lacks slots."""
    removed = [key for key in previous if key not in desired]
    # Do this first, in a separate transaction: a new subnet may overlap a removed one.
    subnets = [key for key in removed if key[0] in _SUBNET_SETS]
    added = [key for key, value in desired.items() if previous.get(key) != value]
    rest = [
        *(key for key in added if key[0] in _SUBNET_SETS),
        *(key for key in added if key[0] != VIPS and key[0] not in _SUBNET_SETS),
        *(key for key in (*added, *removed) if key[0] == VIPS),
        *(key for key in removed if key[0] != VIPS and key[0] not in _SUBNET_SETS),
    ]
    for keys in (subnets, rest):
        for start in range(0, len(keys), BATCH_SIZE):
            yield _script(keys[start : start + BATCH_SIZE], previous, desired)


def _script(
    keys: Sequence[tuple[str, str]], previous: Mapping[tuple[str, str], str], desired: Mapping[tuple[str, str], str]
) -> str:
    deleted: dict[tuple[str, str], list[str]] = {}
    added: dict[tuple[str, str], list[str]] = {}
    for name, key in keys:
        target = family_of(key), name
        if (name, key) in previous:
            deleted.setdefault(target, []).append(key)
        if (value := desired.get((name, key))) is not None:
            added.setdefault(target, []).append(f"{key} : {value}" if value else key)
    return "".join(
        f"{verb} element {family} {TABLE} {name} {{ {', '.join(elements)} }}\n"
        for verb, groups in (("delete", deleted), ("add", added))
        for (family, name), elements in groups.items()
    )
