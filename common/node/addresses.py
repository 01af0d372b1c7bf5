"""Choose the advertise and listen addresses from this machine's network interfaces."""

import array
import ipaddress
import socket
import struct
import sys
from collections.abc import Sequence
from typing import NamedTuple

from pyswarm.common.platforms import require_linux
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.paths import API_PORT

if sys.platform != "win32":
    import fcntl

_SIOCGIFCONF = 0x8912
_IFREQ_BYTES = 40
_INTERFACES_MAX = 1024
_CONTAINER_INTERFACES = ("pyswarm", "psw", "docker", "br-", "veth", "virbr", "cni")
"""Interfaces with these prefixes belong to containers, and other nodes never connect through them."""

FLOATING_LABEL = "pyswarm:float"
"""The label of the floating address, which the kernel lists in place of its interface."""


class InterfaceAddress(NamedTuple):
    interface: str
    address: str


def advertise_address(requested: str, addresses: Sequence[InterfaceAddress]) -> str:
    """Return the address to advertise: `requested` (an address or interface), or else the machine's only one.

    Pure. Raises InvalidArgument or FailedPrecondition, listing the candidates.
    """
    if requested:
        address = _resolve_address(requested, addresses)
        if (FLOATING_LABEL, address) in addresses:
            raise InvalidArgument(
                f"{address} is the cluster's floating address, which moves between nodes",
                remedy=f"Advertise one of this machine's own: {_format_addresses(candidates_of(addresses))}.",
            )
        return address
    candidates = candidates_of(addresses)
    if len(candidates) == 1:
        return candidates[0].address
    if not candidates:
        raise FailedPrecondition(
            "this machine has no address that other nodes could reach",
            remedy="Bring up a network interface, or give an address: --advertise-addr ADDRESS.",
        )
    raise FailedPrecondition(
        f"could not choose an IP address to advertise since this machine has several: {_format_addresses(candidates)}",
        remedy="Specify one with --advertise-addr.",
    )


def with_port(address: str, default_port: int = API_PORT) -> str:
    """Return `address`, adding the default port if it has none. Raises InvalidArgument."""
    if _is_ipv6(address.strip("[]")):
        return f"[{address.strip('[]')}]:{default_port}"
    host, colon, port = address.rpartition(":")
    if not colon:
        host, port = address, str(default_port)
    is_port = port.isascii() and port.isdigit() and 1 <= int(port[:6]) <= 65535
    if not is_port or not host or (":" in host and not _is_ipv6(host.strip("[]"))):
        raise InvalidArgument(f'"{address}" is not an address', remedy="Write HOST or HOST:PORT.")
    return f"{host}:{port}"


def _is_ipv6(text: str) -> bool:
    try:
        return ipaddress.ip_address(text).version == 6
    except ValueError:
        return False


def listen_address(requested: str, addresses: Sequence[InterfaceAddress]) -> str:
    """Resolve `requested` (an address or interface) to a listen address without a port. Raises InvalidArgument."""
    return _resolve_address(requested, addresses) if requested else "0.0.0.0"


def machine_addresses() -> list[InterfaceAddress]:
    """Return this machine's IPv4 addresses, in the kernel's order."""
    require_linux()
    buffer = array.array("B", bytes(_IFREQ_BYTES * _INTERFACES_MAX))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        request = struct.pack("iL", len(buffer), buffer.buffer_info()[0])
        length = struct.unpack("iL", fcntl.ioctl(sock, _SIOCGIFCONF, request))[0]
    entries = (buffer[start : start + _IFREQ_BYTES].tobytes() for start in range(0, length, _IFREQ_BYTES))
    return [InterfaceAddress(entry[:16].split(b"\0")[0].decode(), socket.inet_ntoa(entry[20:24])) for entry in entries]


def route_source(address: str) -> str:
    """Return the source address that the kernel chooses for packets to this IP address. Raises OSError."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.connect((address, API_PORT))  # chooses a route, and sends nothing
        return str(sock.getsockname()[0])


def candidates_of(addresses: Sequence[InterfaceAddress]) -> list[InterfaceAddress]:
    """Return the addresses at which other nodes may be able to reach this one."""
    return [entry for entry in addresses if _is_candidate(entry)]


def _is_candidate(entry: InterfaceAddress) -> bool:
    address = ipaddress.ip_address(entry.address)
    is_container_interface = entry.interface.startswith(_CONTAINER_INTERFACES)
    return not (address.is_loopback or address.is_link_local or is_container_interface)


def _format_addresses(addresses: Sequence[InterfaceAddress]) -> str:
    return ", ".join(f"{a.address} ({a.interface})" for a in addresses)


def _resolve_address(requested: str, addresses: Sequence[InterfaceAddress]) -> str:
    on_interface = [a.address for a in addresses if a.interface == requested]
    if len(on_interface) > 1:
        raise InvalidArgument(
            f"interface {requested} has {len(on_interface)} addresses: {', '.join(on_interface)}",
            remedy="Give one of them instead.",
        )
    return on_interface[0] if on_interface else _parse_address(requested, _format_addresses(candidates_of(addresses)))


def _parse_address(requested: str, candidates: str) -> str:
    """Return the address in `requested`. A port other than the default must have been split off before."""
    host, colon, port = requested.rpartition(":")
    if not colon or (":" in host.strip("[]") and not host.startswith("[")):
        host, port = requested, str(API_PORT)
    if port != str(API_PORT):
        raise InvalidArgument(f"port {port} is not supported", remedy="Leave it out.")
    try:
        return str(ipaddress.ip_address(host.strip("[]")))
    except ValueError as error:
        remedy = f"This machine has: {candidates}." if candidates else "Write an IP address."
        raise InvalidArgument(f'"{requested}" is neither an IP address nor an interface', remedy=remedy) from error
