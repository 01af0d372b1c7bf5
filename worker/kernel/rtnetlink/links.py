"""Encode link requests and decode link messages (no I/O). Formats: linux/if_link.h, linux/veth.h, linux/ip.h."""

import socket
import struct
from typing import NamedTuple

from pyswarm.worker.kernel.netlink import attribute, attributes, nested, read_text, text
from pyswarm.worker.kernel.rtnetlink import wire
from pyswarm.worker.kernel.rtnetlink.wire import NEW, Request

_NEWLINK, _DELLINK, _GETLINK = 16, 17, 18
_ADDRESS, _NAME, _MTU, _MASTER, _STATE, _INFO, _ALIAS, _GROUP, _NAMESPACE = 1, 3, 4, 10, 16, 18, 20, 27, 28
_PEER_NAMESPACE_ID = 37
_STATE_UP = 6
_INFO_KIND, _INFO_DATA, _INFO_PORT_KIND, _INFO_PORT_DATA, _VETH_PEER = 1, 2, 4, 5, 1
_PORT_HAIRPIN, _PORT_ISOLATED = 4, 33
_VXLAN_ID, _VXLAN_LOCAL, _VXLAN_LEARNING, _VXLAN_PORT, _VXLAN_LOCAL6 = 1, 4, 7, 15, 17
_AF_SPEC, _IPV4_SETTINGS, _ROUTE_LOCALNET = 26, 1, 26
_UP = 0x1

LOOPBACK_INDEX = 1
"""The loopback's index in every network namespace."""

ALIAS_BYTES = 255
"""The longest alias that a link can have."""

_RETIRED_PREFIX = "psw-"
_RETIRED_GROUP = 0x70737700
"""The group of links that await removal (retired.py). The bytes spell "psw"."""

_LINK = struct.Struct("=BxHiII")


class Vxlan(NamedTuple):
    """The settings of a VXLAN device. `local` is the source address of its packets, `port` their destination port."""

    vni: int
    port: int
    local: str
    learns: bool = False


class Link(NamedTuple):
    """A link's state. `is_up` is the administrative state, and `has_carrier` the operational state.

    `master` is the index of its bridge, or 0. `peer_namespace_id` identifies the namespace of a veth's other end.
    """

    ifindex: int
    name: str
    kind: str
    hardware_address: str
    mtu: int
    is_up: bool
    has_carrier: bool
    alias: str
    vxlan: Vxlan | None
    master: int = 0
    has_hairpin: bool = False
    is_isolated: bool = False
    peer_namespace_id: int | None = None
    group: int = 0


class State(NamedTuple):
    """The subset of `Link` that is queried for each container."""

    ifindex: int
    has_carrier: bool


def new_bridge(name: str, address: str) -> Request:
    """Create a bridge that is up, with a hardware address like `02:42:ac:1e:00:01`."""
    info = nested(_INFO, text(_INFO_KIND, "bridge"))
    return _NEWLINK, NEW, _link(name, up=True) + wire.hardware(_ADDRESS, address) + info


def new_veth(
    name: str, address: str, *, index: int, peer: str, peer_namespace: int, peer_address: str = "", mtu: int = 0
) -> Request:
    """Create a veth `name` that is up, with this hardware address and index. The kernel picks them if "" or 0.

    Its other end is `peer` in the namespace with the file descriptor `peer_namespace`, and is down.
    """
    mtu_attribute = wire.number(_MTU, mtu) if mtu else b""
    peer_end = _link(peer) + wire.number(_NAMESPACE, peer_namespace) + mtu_attribute
    if peer_address:
        peer_end += wire.hardware(_ADDRESS, peer_address)
    info = text(_INFO_KIND, "veth") + nested(_INFO_DATA, nested(_VETH_PEER, peer_end))
    local_end = (
        _link(name, index=index, up=True) + (wire.hardware(_ADDRESS, address) if address else b"") + mtu_attribute
    )
    return _NEWLINK, NEW, local_end + nested(_INFO, info)


def new_vxlan(name: str, address: str, vxlan: Vxlan, *, namespace: int | None = None) -> Request:
    """Create a VXLAN device that is down. Its UDP socket will be in the namespace of the request."""
    data = (
        wire.number(_VXLAN_ID, vxlan.vni),
        wire.address(_VXLAN_LOCAL6 if ":" in vxlan.local else _VXLAN_LOCAL, vxlan.local or "0.0.0.0"),
        attribute(_VXLAN_LEARNING, bytes([vxlan.learns])),
        attribute(_VXLAN_PORT, struct.pack("!H", vxlan.port)),
    )
    info = nested(_INFO, text(_INFO_KIND, "vxlan"), nested(_INFO_DATA, *data))
    return _NEWLINK, NEW, _link(name) + wire.hardware(_ADDRESS, address) + _in_namespace(namespace) + info


def unbind_vxlan(name: str) -> Request:
    """Let the route choose the source address of a VXLAN device's IPv4 packets."""
    data = nested(_INFO_DATA, wire.address(_VXLAN_LOCAL, "0.0.0.0"))
    return _NEWLINK, 0, _link(name) + nested(_INFO, text(_INFO_KIND, "vxlan"), data)


def new_link(name: str, kind: str, *, namespace: int | None = None) -> Request:
    """Create a device that has no settings, and leave it down. `namespace` is the file descriptor of its namespace."""
    return _NEWLINK, NEW, _link(name) + _in_namespace(namespace) + nested(_INFO, text(_INFO_KIND, kind))


def link_up(index: int) -> Request:
    return _NEWLINK, 0, _link(index=index, up=True)


def set_link(name: str, *, up: bool = False, mtu: int = 0, alias: str = "", group: int = 0, master: int = 0) -> Request:
    """Change the given attributes of a link; the others are unchanged."""
    numbers = ((_MTU, mtu), (_GROUP, group), (_MASTER, master))
    settings = b"".join(wire.number(kind, value) for kind, value in numbers if value)
    alias_attribute = attribute(_ALIAS, alias.encode()) if alias else b""
    return _NEWLINK, 0, _link(name, up=up) + settings + alias_attribute


def set_hardware_address(name: str, address: str) -> Request:
    """This makes the kernel flush the link's neighbours, including permanent ones."""
    return _NEWLINK, 0, _link(name) + wire.hardware(_ADDRESS, address)


def route_loopback_addresses(index: int) -> Request:
    """Let a link carry packets from and for 127.0.0.0/8, as its setting `route_localnet` does."""
    settings = nested(socket.AF_INET, nested(_IPV4_SETTINGS, wire.number(_ROUTE_LOCALNET, 1)))
    return _NEWLINK, 0, _link(index=index) + nested(_AF_SPEC, settings)


def port_up(name: str, *, bridge: int) -> Request:
    """Add a link to a bridge and set it up."""
    return _NEWLINK, 0, _link(name, up=True) + wire.number(_MASTER, bridge)


def release_port(name: str) -> Request:
    """Take a link out of its bridge, as `ip link set NAME nomaster` does."""
    return _NEWLINK, 0, _link(name) + wire.number(_MASTER, 0)


def port_hairpin(name: str) -> Request:
    """Enable hairpin mode: the bridge may send packets back out of the port on which they arrived."""
    return _port(name, attribute(_PORT_HAIRPIN, b"\1"))


def port_isolated(name: str, *, is_isolated: bool = True) -> Request:
    """Isolate a bridge port: it exchanges no packets with other isolated ports."""
    return _port(name, attribute(_PORT_ISOLATED, bytes([is_isolated])))


def del_link(name: str) -> Request:
    return _DELLINK, 0, _link(name)


def retire_link(index: int) -> list[Request]:
    """Set a link down, add it to the retired group, then rename it. Before Linux 6.2, renaming needs it down."""
    down = _LINK.pack(socket.AF_UNSPEC, 0, index, 0, _UP) + wire.number(_GROUP, _RETIRED_GROUP)
    return [(_NEWLINK, 0, down), (_NEWLINK, 0, _link(f"{_RETIRED_PREFIX}{index}", index=index))]


def add_to_retired_links(name: str) -> Request:
    """Mark a link for deletion by `del_retired_links`. It keeps working until then."""
    return set_link(name, group=_RETIRED_GROUP)


def del_retired_links() -> Request:
    return _DELLINK, 0, _link() + wire.number(_GROUP, _RETIRED_GROUP)


def concerns_retired_link(kind: int, body: bytes) -> bool:
    """Whether a kernel message is about a retired link. The message may be truncated after the link's name."""
    if kind not in (_NEWLINK, _DELLINK):
        return False
    return read_text(attributes(body[_LINK.size :]).get(_NAME)).startswith(_RETIRED_PREFIX)


def get_link(name: str = "") -> Request:
    """Request one link, or dump all of them."""
    return _GETLINK, 0, _link(name)


def decode_state(body: bytes) -> State:
    """Decode only a link's first attributes: the other fifty would take longer than the kernel's response."""
    _, _, index, _, _ = _LINK.unpack_from(body)
    return State(index, attributes(body[_LINK.size :], until=_STATE)[_STATE][0] == _STATE_UP)


def decode_link(body: bytes) -> Link:
    _, _, index, flags, _ = _LINK.unpack_from(body)
    attrs = attributes(body[_LINK.size :])
    info = attributes(attrs.get(_INFO, b""))
    kind = read_text(info.get(_INFO_KIND))
    port = attributes(info.get(_INFO_PORT_DATA, b"")) if read_text(info.get(_INFO_PORT_KIND)) == "bridge" else {}
    return Link(
        ifindex=index,
        name=read_text(attrs[_NAME]),
        kind=kind,
        hardware_address=attrs.get(_ADDRESS, b"").hex(":"),
        mtu=wire.read_number(attrs.get(_MTU)),
        is_up=bool(flags & _UP),
        has_carrier=attrs[_STATE][0] == _STATE_UP,
        alias=read_text(attrs.get(_ALIAS)),
        vxlan=_decode_vxlan(attributes(info[_INFO_DATA])) if kind == "vxlan" else None,
        master=wire.read_number(attrs.get(_MASTER)),
        has_hairpin=port.get(_PORT_HAIRPIN) == b"\1",
        is_isolated=port.get(_PORT_ISOLATED) == b"\1",
        peer_namespace_id=wire.read_number(attrs[_PEER_NAMESPACE_ID]) if _PEER_NAMESPACE_ID in attrs else None,
        group=wire.read_number(attrs.get(_GROUP)),
    )


def _decode_vxlan(data: dict[int, bytes]) -> Vxlan:
    return Vxlan(
        vni=wire.read_number(data.get(_VXLAN_ID)),
        port=int.from_bytes(data[_VXLAN_PORT], "big"),
        local=wire.read_address(data.get(_VXLAN_LOCAL) or data.get(_VXLAN_LOCAL6)),
        learns=bool(data[_VXLAN_LEARNING][0]),
    )


def _link(name: str = "", *, index: int = 0, up: bool = False) -> bytes:
    flags = _UP if up else 0
    return _LINK.pack(socket.AF_UNSPEC, 0, index, flags, flags) + (text(_NAME, name) if name else b"")


def _in_namespace(namespace: int | None) -> bytes:
    return b"" if namespace is None else wire.number(_NAMESPACE, namespace)


def _port(name: str, setting: bytes) -> Request:
    info = nested(_INFO, text(_INFO_PORT_KIND, "bridge"), nested(_INFO_PORT_DATA, setting))
    return _NEWLINK, 0, _link(name) + info
