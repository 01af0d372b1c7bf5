"""Detect the node's data path for the managers: address, MTU, routes, and kernel support (kernel_probe.py)."""

import asyncio
import socket
from collections.abc import AsyncIterator
from functools import cache
from ipaddress import ip_address

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.node.addresses import route_source
from pyswarm.common.node.advertising import is_assigned
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.rules.network.nat import NAT_MTU
from pyswarm.common.values.network_address import is_public_ipv4
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel.routes import foreign_networks, routes
from pyswarm.worker.kernel.rtnetlink import LOOPBACK_INDEX, RtnetlinkSocket
from pyswarm.worker.network.datapath import keys
from pyswarm.worker.network.node.kernel_probe import MissingSupport, missing_support

log = get_logger(__name__)

_DEFAULT_MTU = 1500
_ASSIGNMENT_POLL_SECONDS = 2.0


def data_path_of(paths: NodePaths, node: NodeRecord) -> DataPath:
    """Describe the data path of a cluster's member. Behind NAT, it binds the source address of its outbound route."""
    if not (public := _possible_nat_address(node)):
        destination = node.advertise_addr or (node.managers[0].addr if node.managers else "")
        return detect_data_path(paths, address=node.data_path_addr, towards=destination)
    local = detect_data_path(paths, address="", towards=public)
    if local.address in ("", public):
        return local
    return replace(local, address=public, local_address=local.address, mtu=min(local.mtu, NAT_MTU))


async def address_changes(node: NodeRecord, described: DataPath) -> AsyncIterator[None]:
    """Yield whenever the address to bind may have changed: a VPN has started, or DHCP has replaced one behind NAT."""
    if public := _possible_nat_address(node):
        while True:
            await asyncio.sleep(_ASSIGNMENT_POLL_SECONDS)
            if _route_source(public) not in ("", described.local_address or described.address):
                yield
    await until_assigned(node.data_path_addr or node.advertise_addr)
    yield


def detect_data_path(paths: NodePaths, *, address: str, towards: str) -> DataPath:
    """Describe the calling thread's machine. A missing feature is not an error.

    `address` defaults to the source address of packets sent to `towards`, and is empty while there is no route.
    Both may be host names, and may include a port.
    """
    data_address = _resolve(address) if address else _source_address(_resolve(towards))
    kernel = _test_kernel()
    data_path = DataPath(
        address=data_address,
        mtu=_mtu_at(data_address),
        routed=tuple(map(str, foreign_networks(routes()))),
        has_overlay=not kernel.overlay,
        has_mesh=not (kernel.overlay or kernel.mesh),
        lacks=kernel.overlay,
    )
    if kernel.overlay or kernel.wireguard:
        return data_path
    return _with_keys(data_path, paths, can_encrypt=kernel.can_encrypt)


async def until_assigned(address: str) -> None:
    """Return once an interface has this address. One that belongs to a NAT router is never assigned."""
    ip = await asyncio.to_thread(_resolve, address)
    while ip and not is_assigned(ip):  # noqa: ASYNC110 - polling costs less than a netlink subscription
        await asyncio.sleep(_ASSIGNMENT_POLL_SECONDS)


def mtu_towards(address: str) -> int:
    """Return the MTU of the link whose address is the source of packets to `address`, capped if they pass NAT."""
    if not (source := _route_source(address)):
        return _DEFAULT_MTU
    passes_nat = is_public_ipv4(address) and not is_public_ipv4(source)
    return min(_mtu_at(source), NAT_MTU) if passes_nat else _mtu_at(source)


def _possible_nat_address(node: NodeRecord) -> str:
    """Return the address that peers send to even if no interface has it, or ""."""
    if node.data_path_addr:
        return node.data_path_addr if is_public_ipv4(node.data_path_addr) else ""
    return node.advertise_addr if node.is_behind_nat else ""


def _route_source(address: str) -> str:
    try:
        return route_source(address)
    except OSError:  # no route
        return ""


def _resolve(text: str) -> str:
    """Return the address of `host`, `host:port` or `[host]:port`; "" if it has none."""
    host = text.rpartition(":")[0] if text.count(":") == 1 or "]:" in text else text
    if not host:
        return ""
    name = host.strip("[]")
    try:
        # A str would load the idna codec, which an ASCII name does not need.
        results = socket.getaddrinfo(name.encode() if name.isascii() else name, None, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError) as error:
        log.warning("failed to resolve the data path address", name=host, reason=str(error))
        return ""
    return str(ip_address(results[0][4][0]))


def _source_address(address: str) -> str:
    if not address:
        return ""
    try:
        return route_source(address)
    except OSError as error:
        log.warning("the node has no data path address yet", towards=address, reason=str(error))
        return ""


def _mtu_at(address: str) -> int:
    """Return the MTU of the link with this address. Loopback is ignored: its MTU says nothing about the uplinks."""
    with RtnetlinkSocket() as rtnl:
        indexes = {entry.link for entry in rtnl.addresses() if entry.address == address} - {LOOPBACK_INDEX}
        return min((link.mtu for link in rtnl.links() if link.ifindex in indexes), default=_DEFAULT_MTU)


def _with_keys(data_path: DataPath, paths: NodePaths, *, can_encrypt: bool) -> DataPath:
    try:
        permanent, path_keys = keys.private_key(paths), keys.path_keys(paths)
    except OSError as error:
        log.warning("failed to read or store the WireGuard key; this node cannot encrypt", reason=str(error))
        return data_path
    return replace(
        data_path,
        public_key=keys.public_key(permanent),
        can_encrypt=can_encrypt,
        rotated_key=keys.public_key(path_keys.rotated) if path_keys.rotated else "",
        next_key=keys.public_key(path_keys.next) if path_keys.next else "",
    )


@cache
def _test_kernel() -> MissingSupport:
    kernel = missing_support()
    features = ("overlay networks", "routing mesh", "encryption between nodes", "encryption of the routing mesh")
    for feature, reason in zip(features, kernel, strict=True):
        if reason:
            log.info(f"this node does not support {feature}", reason=reason)
    return kernel
