"""The nftables sets in which the kernel notes TCP handshakes with other nodes (pure).

The overlay's and the mesh's tables each have both sets, keyed by the backend's address. An element's timeout starts
again with each packet that it notes, so its age is the time since the last one. Deleting an element on the answer would
need only one set, but the kernel frees deleted elements late, and a busy backend would fill a hash bucket with them.
datapath/suspects.py decides what the ages mean.
"""

from typing import Final

OVERLAY_TABLE: Final = "pyswarm_overlay"
MESH_TABLE: Final = "pyswarm_mesh"

ASKED: Final = "asked"
"""The addresses to which a connection was opened."""
ANSWERED: Final = "answered"
"""The addresses that have accepted, refused or opened a connection."""

TIMEOUT_SECONDS: Final = 2

_ADDRESSES_MAX = 1024
"""Bounds the time to read a set. Connections to further addresses pass, but are not noted."""


def set_definition(address_type: str) -> str:
    return f"type {address_type}; size {_ADDRESSES_MAX}; flags dynamic,timeout; timeout {TIMEOUT_SECONDS}s;"


def asked_rule(ip: str) -> str:
    """Return the rule for the first packet of a connection into a tunnel. `ip` is "ip" or "ip6"."""
    return f"meta l4proto tcp update @{ASKED} {{ {ip} daddr }}"


def answered_rule(ip: str) -> str:
    """Return the rule for packets that come out of a tunnel."""
    return f"tcp flags & (syn | rst) != 0 update @{ANSWERED} {{ {ip} saddr }}"
