"""Listings of nft that can be compared, although connections pass meanwhile."""

import re

_EXPIRING_ELEMENTS = re.compile(r"\t\telements = \{[^}]* expires [^}]*\}\n")
_ELEMENT_COUNT = re.compile(r"\t# count \d+")


def without_handshakes(listing: str) -> str:
    """Remove what the kernel has noted in the sets of recent handshakes."""
    return _ELEMENT_COUNT.sub("", _EXPIRING_ELEMENTS.sub("", listing))
