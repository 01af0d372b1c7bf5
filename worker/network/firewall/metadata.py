"""The rules that keep containers from a cloud's metadata service, and so from the machine's credentials (pure).

The service speaks HTTP, so only TCP is refused. Clouds also serve DNS and NTP at its addresses, and Azure's load
balancers send their health probes from there.
"""

from collections.abc import Iterable
from typing import NamedTuple

from pyswarm.common.values import metadata_addresses
from pyswarm.proto.model.networks import MetadataAccess


class MetadataGrant(NamedTuple):
    """A container's access, and its addresses on the node's bridges."""

    access: MetadataAccess
    addresses: tuple[str, ...]


def allowed_addresses(grants: Iterable[MetadataGrant], *, was_always_blocked: bool) -> frozenset[str]:
    """On a machine that has always blocked the service, no container has an access to keep."""
    allowed = (MetadataAccess.ALLOWED,) if was_always_blocked else (MetadataAccess.ALLOWED, MetadataAccess.KEPT)
    return frozenset(address for grant in grants if grant.access in allowed for address in grant.addresses)


def request_matches() -> list[str]:
    """Return one match for each IP version, of the packets that a client sends to the service."""
    addresses = metadata_addresses.METADATA_ADDRESSES
    by_family = {
        "ip": [each for each in addresses if ":" not in each],
        "ip6": [each for each in addresses if ":" in each],
    }
    return [
        f"{family} daddr {{ {', '.join(members)} }} tcp dport != 53 ct direction original"
        for family, members in by_family.items()
    ]
