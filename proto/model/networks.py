"""Networks as people ask for them, and what a node says of its way to the others.

The stored `Network` is in objects.py; what nodes are told of one is in network_views.py. Addresses and subnets are text
in their usual short form ("10.0.16.5", "10.0.16.0/20", "fd3a:1::/64").
"""

from collections.abc import Mapping
from typing import Final

from pyswarm.proto.model.strict import Struct

OVERLAY: Final = "overlay"
BRIDGE: Final = "bridge"
HOST: Final = "host"
NONE: Final = "none"
INGRESS: Final = "ingress"

BUILT_IN: Final = (BRIDGE, HOST, NONE)
"""Networks that every node has and the store does not: the id of each is its name. A task is on one of them alone."""

ENCRYPTED_OPTION: Final = "encrypted"
MTU_OPTION: Final = "com.docker.network.driver.mtu"

DEFAULT_ADDRESS_POOLS: Final = ("10.0.0.0/8",)
DEFAULT_SUBNET_SIZE: Final = 20
DEFAULT_DATA_PATH_PORT: Final = 4789
"""What holds where the cluster's spec says nothing. The size is the length of a prefix."""


class Subnet(Struct, frozen=True, omit_defaults=True, gc=False):
    """Addresses are handed out of `ip_range`, or else of all of it; never the gateway's or an auxiliary one."""

    subnet: str = ""
    ip_range: str = ""
    gateway: str = ""
    aux_addresses: Mapping[str, str] = {}


class NetworkSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    """`driver` "" is overlay; with bridge, containers meet only those of their own node.

    `subnets` are those that were named: one for IPv4 and one for IPv6 at most. A network that is `config_only` has no
    containers: it holds subnets and options for the one that names it in `config_from`.
    """

    name: str = ""
    labels: Mapping[str, str] = {}
    driver: str = ""
    options: Mapping[str, str] = {}
    internal: bool = False
    attachable: bool = False
    ipv6: bool = False
    subnets: tuple[Subnet, ...] = ()
    ipam_options: Mapping[str, str] = {}
    config_only: bool = False
    config_from: str = ""

    @property
    def is_encrypted(self) -> bool:
        """The option counts with any value, as in Docker."""
        return ENCRYPTED_OPTION in self.options


class NetworkReference(Struct, frozen=True, omit_defaults=True, gc=False):
    """A network that tasks are on. `network_id` is filled in from the name when the service is written."""

    network_id: str = ""
    network_name: str = ""
    aliases: tuple[str, ...] = ()
    options: Mapping[str, str] = {}


class VirtualAddress(Struct, frozen=True, omit_defaults=True, gc=False):
    """The IPv4 address that stands for all tasks of a service on one network."""

    network_id: str = ""
    address: str = ""


class DataPath(Struct, frozen=True, omit_defaults=True, gc=False):
    """Where other nodes send a node the packets of its containers, and what it can do with them.

    `mtu` is of the link that has `address`. `routed` are IPv4 networks that the machine has routes to. `public_key` is
    WireGuard's, in base64; a node without one cannot encrypt. `lacks` says in words why `has_overlay` is not set.
    """

    address: str = ""
    mtu: int = 0
    routed: tuple[str, ...] = ()
    public_key: str = ""
    has_overlay: bool = False
    has_mesh: bool = False
    lacks: str = ""


class NetworkTrouble(Struct, frozen=True, omit_defaults=True, gc=False):
    """Something that keeps packets from their way, as one node sees it, and what helps."""

    what: str = ""
    remedy: str = ""
