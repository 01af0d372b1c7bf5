"""Network specs, and the data path that a node reports.

The stored `Network` is in objects.py, and the updates that nodes receive are in network_views.py. Addresses and subnets
are text in their standard short form ("10.0.16.5", "10.0.16.0/20", "fd3a:1::/64").
"""

# ruff: noqa: RUF012 (msgspec gives each record its own copy of an empty default)

from collections.abc import Mapping
from enum import IntEnum
from typing import Annotated, Final

from pyswarm.proto.model.fields import OPERATOR, ByValue, Ordinary, SpecField
from pyswarm.proto.model.strict import Struct

OVERLAY: Final = "overlay"
BRIDGE: Final = "bridge"
HOST: Final = "host"
NONE: Final = "none"
INGRESS: Final = "ingress"

BUILT_IN: Final = (BRIDGE, HOST, NONE)
"""Built-in networks, which are not stored. Their ids are their names. A task on one has no other network."""

PROXY_NETWORK_ID: Final = "pyswarmproxy0000000000000"
"""The network on which the proxy reaches routed services. It is always a service's last, even after `bridge`."""

ENCRYPTED_OPTION: Final = "encrypted"
MTU_OPTION: Final = "com.docker.network.driver.mtu"

DEFAULT_ADDRESS_POOLS: Final = ("10.0.0.0/8",)
DEFAULT_SUBNET_SIZE: Final = 20
DEFAULT_DATA_PATH_PORT: Final = 4789
"""The defaults for the cluster's spec. The size is a prefix length."""


def virtual_address_key(service_name: str) -> str:
    """Return the key in `Subnet.aux_addresses` that reserves an address for this service or its only replica."""
    return f"service:{service_name}"


class MetadataAccess(IntEnum):
    """Whether a container reaches its node's cloud metadata service."""

    KEPT = 0
    """As before the default was DENIED: for a container from that time, or a service that is not deployed since."""
    DENIED = 1
    ALLOWED = 2


class Subnet(Struct, frozen=True, omit_defaults=True, gc=False):
    """Addresses are allocated from `ip_range`, or else the whole subnet, except the gateway and auxiliary addresses."""

    subnet: str = ""
    ip_range: str = ""
    gateway: str = ""
    aux_addresses: Mapping[str, str] = {}


class NetworkSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    """An empty `driver` means overlay. With the bridge driver, containers can only reach others on the same node.

    `subnets` are the requested ones: at most one for IPv4 and one for IPv6. A network that is `config_only` has no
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
        """Whether the network never uses a plain path. The option's value is ignored, as in Docker."""
        return ENCRYPTED_OPTION in self.options


class PortMapping(Struct, frozen=True, omit_defaults=True, gc=False):
    """Traffic to `port` of a task on one network reaches its `target_port`. An empty protocol is TCP and UDP."""

    port: Ordinary[int] = 0
    target_port: Ordinary[int] = 0
    protocol: Ordinary[str] = ""

    def __str__(self) -> str:
        return f"{self.port}->{self.target_port}" + (f"/{self.protocol}" if self.protocol else "")


class NetworkReference(Struct, frozen=True, omit_defaults=True, gc=False):
    """A network that tasks are on. `network_id` is filled in from the name when the service is written."""

    network_id: ByValue[str] = ""
    network_name: ByValue[str] = ""
    aliases: Ordinary[tuple[str, ...]] = ()
    options: Ordinary[Mapping[str, str]] = {}
    """Nodes ignore these options, so an operator may set any of them."""
    ready_aliases: Annotated[tuple[str, ...], SpecField(OPERATOR, agent="task-names")] = ()
    """Names that resolve to the ready tasks, even if the service has a virtual IP."""
    task_aliases: Annotated[tuple[str, ...], SpecField(OPERATOR, agent="task-names")] = ()
    """Names of each placed task, ready or not, with their placeholders filled in."""
    port_map: Annotated[tuple[PortMapping, ...], SpecField(OPERATOR, agent="task-names")] = ()


class VirtualAddress(Struct, frozen=True, omit_defaults=True, gc=False):
    """A service's virtual IP (IPv4) on one network."""

    network_id: str = ""
    address: str = ""


class Identity(Struct, frozen=True, omit_defaults=True, gc=False):
    """What a persistent replica keeps from one task to the next. `addresses` are by network id.

    A host name in the spec replaces `hostname`.
    """

    slot: int = 0
    hostname: str = ""
    addresses: Mapping[str, str] = {}


class DataPath(Struct, frozen=True, omit_defaults=True, gc=False):
    """The address to which other nodes send this node's container traffic, and what its network stack supports.

    `mtu` is that of the link with `address`. `routed` are IPv4 networks that the machine has routes to. If
    `has_overlay` is false, `lacks` says what is missing.

    The keys are WireGuard's public ones, in base64. A node without WireGuard has none. `public_key` is permanent, and
    serves the paths to other nodes until there is a `rotated_key`. `next_key` is set during a rotation. `can_encrypt`
    means that the node can send all its traffic through WireGuard, and not only that of encrypted networks.

    `local_address` is set only behind 1:1 NAT: it is the interface's, `address` is the router's, and `mtu` is capped.
    """

    address: str = ""
    mtu: int = 0
    routed: tuple[str, ...] = ()
    public_key: str = ""
    has_overlay: bool = False
    has_mesh: bool = False
    lacks: str = ""
    local_address: str = ""
    can_encrypt: bool = False
    rotated_key: str = ""
    next_key: str = ""


class NetworkTrouble(Struct, frozen=True, omit_defaults=True, gc=False):
    """A network problem that one node has detected, with its remedy."""

    what: str = ""
    remedy: str = ""
    silent_peers: tuple[int, ...] = ()
    """Only in reports: the numbers of the nodes whose death would explain the problem as well as a firewall."""
    keeps_path_plain: bool = False
    """Whether the problem keeps a path from changing over to WireGuard."""


class FloatingAssignment(Struct, frozen=True, omit_defaults=True, gc=False):
    """A node's part in holding the floating address.

    `peers` are the LAN addresses of the nodes that elect the holder, and `own_peer` is this node's among them. Both are
    empty for a node that is only asked whether it could hold the address. `id` is always empty.
    """

    id: str = ""
    address: str = ""
    router_id: int = 0
    peers: tuple[str, ...] = ()
    own_peer: str = ""
    is_drained: bool = False


class FloatingStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """A node's report about the floating address `address`.

    `lan_address` is the node's own address for VRRP; it is empty if the node cannot hold the floating address.
    `has_conflict` means that the address is already in use, by this node or by another machine.
    `interfaces` are its LAN addresses with their prefix lengths, against which the next floating address is checked.
    Nodes with a hook, which can hold any address, report none.
    """

    address: str = ""
    lan_address: str = ""
    is_holder: bool = False
    has_conflict: bool = False
    problem: str = ""
    remedy: str = ""
    interfaces: tuple[str, ...] = ()
