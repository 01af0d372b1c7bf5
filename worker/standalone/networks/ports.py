"""Validate a container's published ports, and allocate host ports at its start (pure)."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from ipaddress import ip_address
from itertools import chain

from msgspec.structs import replace

from pyswarm.common.values.network_address import unmapped_address
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, ResourceExhausted
from pyswarm.proto.model.standalone import PortBinding, StandaloneSpec

PROTOCOLS = ("tcp", "udp", "sctp")
ANY, ANY6 = "0.0.0.0", "::"
RELAYED_PORTS_MAX = 128
"""The limit per container: each port needs a socket in the worker (worker/network/standalone/port_proxy.py)."""
FREE_PORTS = range(32768, 61000)
"""Linux's default `ip_local_port_range`, which Docker also allocates from. Ports of services lie below."""

Probe = Callable[[str, str, int], str]
"""Takes protocol, address and port; returns why the host cannot bind it, or ""."""


def normalize(port: PortBinding) -> PortBinding:
    """Return a normalized binding. Raises InvalidArgument."""
    last = port.host_port_last or port.host_port
    if port.protocol not in ("", *PROTOCOLS) or not (0 < port.target_port <= 0xFFFF >= last >= port.host_port >= 0):
        raise InvalidArgument(
            f"invalid port specification: {port.host_port}:{port.target_port}/{port.protocol}",
            remedy="Use port numbers up to 65535, ranges in ascending order, and tcp, udp or sctp.",
        )
    try:
        address = ip_address(port.host_address.replace("%", "?")) if port.host_address else ""
    except ValueError as error:
        raise InvalidArgument(
            f"invalid IP address: {port.host_address}", remedy="Use one of this host's addresses, or omit the address."
        ) from error
    return replace(port, protocol=port.protocol or "tcp", host_address=str(address))


def requested_ports(spec: StandaloneSpec, exposed: Iterable[str]) -> list[PortBinding]:
    """Return the ports to publish. With `publish_all`, this includes the `exposed` ones ("80/tcp", "80-90")."""
    ports = list(dict.fromkeys(map(normalize, spec.ports)))
    published = {(port.protocol, port.target_port) for port in ports}
    others = {key for text in (*spec.exposed_ports, *exposed) for key in exposed_in(text)} if spec.publish_all else ()
    return ports + [normalize(PortBinding(protocol, number)) for protocol, number in sorted(set(others) - published)]


def exposed_in(text: str) -> Iterator[tuple[str, int]]:
    """Return the protocol and number of each port. Raises InvalidArgument."""
    numbers, _, protocol = text.partition("/")
    first, _, last = numbers.partition("-")
    if not all(part.isascii() and part.isdigit() and len(part) <= 5 for part in (first, last or first)):
        raise InvalidArgument(f"invalid exposed port: {text}", remedy="Write it as 80/tcp.")
    return ((protocol.lower() or "tcp", number) for number in range(int(first), int(last or first) + 1))


class PortChooser:
    """Chooses the host ports of one container. `taken` lists the (protocol, address, port) triples that are in use.

    Free ports are allocated round-robin from `next_free`, so that the clients of a stopped container do not reach the
    next container that starts.
    """

    def __init__(self, taken: Iterable[tuple[str, str, int]], probe: Probe, *, next_free: int) -> None:
        self.next_free = next_free
        self.without_address: list[PortBinding] = []
        """The chosen IPv4 bindings that were published without an address."""
        self._probe = probe
        self._taken: dict[tuple[str, int], set[str]] = {}
        for protocol, address, number in taken:
            self._taken.setdefault((protocol, number), set()).add(address)

    def choose(
        self, ports: Sequence[PortBinding], *, default_address: str, has_ipv6: bool, can_relay: bool = True
    ) -> tuple[PortBinding, ...]:
        """Return a binding for each address and port. Raises AlreadyExists, InvalidArgument, ResourceExhausted.

        A port without an address opens for IPv6 only if the container has IPv6, since firewalls often cover only IPv4.
        A port at `::` that cannot be relayed is skipped if it is also published for IPv4.
        """
        chosen = []
        for_ipv4 = {(port.protocol, port.target_port) for port in ports if ":" not in port.host_address}
        can_relay &= sum(":" in port.host_address for port in ports) <= RELAYED_PORTS_MAX
        # Explicit ports first, so that an allocated one does not take their number.
        for port in sorted(ports, key=lambda port: not port.host_port or port.host_port_last > port.host_port):
            address = port.host_address or default_address
            is_optional = address == ANY6 and not has_ipv6 and (port.protocol, port.target_port) in for_ipv4
            if is_optional and (port.protocol == "sctp" or not can_relay):
                continue
            if ":" in address and unmapped_address(address).is_link_local:
                raise InvalidArgument(f"publishing a port at {address} is not supported", remedy="Use another address.")
            addresses = [address] if address else [ANY, ANY6] if has_ipv6 else [ANY]
            number = self._choose_number(port, addresses)
            self._taken.setdefault((port.protocol, number), set()).update(addresses)
            chosen += [PortBinding(port.protocol, port.target_port, ip, number) for ip in addresses]
            self.without_address += [] if address else [PortBinding(port.protocol, port.target_port, ANY, number)]
        _check_relayed(chosen, has_ipv6=has_ipv6)
        return tuple(chosen)

    def _choose_number(self, port: PortBinding, addresses: Sequence[str]) -> int:
        if port.host_port:
            numbers: Iterable[int] = range(port.host_port, (port.host_port_last or port.host_port) + 1)
        else:
            numbers = chain(range(self.next_free, FREE_PORTS.stop), range(FREE_PORTS.start, self.next_free))
        conflict = ""
        for number in numbers:
            conflict = next(filter(None, (self._conflict(port.protocol, ip, number) for ip in addresses)), "")
            if not conflict:
                self.next_free = self.next_free if port.host_port else number + 1
                return number
        if port.host_port:
            raise AlreadyExists(
                conflict,
                remedy="Publish another port, or stop the process, container or service that uses it. "
                "`pyswarm ps` and `pyswarm service ls` show their ports.",
            )
        raise ResourceExhausted("all ports are allocated", remedy="Publish fewer ports on this node.")

    def _conflict(self, protocol: str, address: str, number: int) -> str:
        endpoint = f"[{address}]:{number}" if ":" in address else f"{address}:{number}"
        others = [ip for ip in self._taken.get((protocol, number), ()) if (":" in ip) == (":" in address)]
        if any(address in (ANY, ANY6, other) or other in (ANY, ANY6) for other in others):
            return f"Bind for {endpoint} failed: port is already allocated"
        reason = self._probe(protocol, address, number)
        return reason and f"failed to bind host port {endpoint}/{protocol}: {reason}"


def _check_relayed(ports: Iterable[PortBinding], *, has_ipv6: bool) -> None:
    relayed = [port for port in ports if port.host_address == "::1" or (":" in port.host_address and not has_ipv6)]
    remedy = "Publish them at an IPv4 address, or use a network created with --ipv6 and another address than ::1."
    if any(port.protocol == "sctp" for port in relayed):
        raise InvalidArgument("SCTP ports cannot be relayed from IPv6 to the container's IPv4 address", remedy=remedy)
    if len(relayed) > RELAYED_PORTS_MAX:
        raise InvalidArgument(
            f"{len(relayed)} ports would be relayed from IPv6 to IPv4; the limit is {RELAYED_PORTS_MAX}", remedy=remedy
        )
