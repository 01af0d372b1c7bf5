"""Parse a service's `ports`, in short and long syntax. The routes among them are in routes.py."""

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from pyswarm.cli.compose.document import Node, Table, failure, located
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import PORT
from pyswarm.cli.compose.merge import drop_replaced
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.routes import is_route
from pyswarm.common.values.ports import (
    LOOPBACK,
    PORT_MAX,
    WILDCARD,
    check_protocol,
    is_loopback_ipv4,
    parse_bound_port,
    port_range,
    served_address,
    split_address,
)
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.model.states import PublishMode, keywords


def ports_of(service: Section, warnings: Warnings) -> tuple[PortConfig, ...]:
    """Return the service's published ports, with the addresses of `served_address`. Raises InvalidStackFile."""
    nodes = [node for node in service.items("ports") if not is_route(node)]
    parsed = [(node, (node, port)) for node in nodes for port in _ports(service, node, warnings)]
    entries = drop_replaced(parsed, lambda entry: _identity(entry[1]))

    # Files often list a port for both IPv4 and IPv6. Entries without a published port each get their own.
    ports: dict[PortConfig | int, PortConfig] = {}
    for index, port in enumerate(_without_ipv6_twins(service, entries, warnings)):
        key = (replace(port, host_ip="") if port.host_ip == WILDCARD else port) if port.published_port else index
        if key not in ports or port.host_ip:
            ports[key] = port
    return tuple(ports.values())


def _without_ipv6_twins(
    service: Section, entries: Sequence[tuple[Node, PortConfig]], warnings: Warnings
) -> Iterator[PortConfig]:
    """Leave out a port on ::1 that is also on an IPv4 loopback address, where it would be served anyway."""
    on_ipv4 = {
        replace(port, host_ip=LOOPBACK)
        for node, port in entries
        if is_loopback_ipv4(port.host_ip) and not _is_on_ipv6_loopback(service, node, port)
    }
    for node, port in entries:
        if not _is_on_ipv6_loopback(service, node, port):
            yield port
        elif port not in on_ipv4:
            warnings.add(node.location, f"{service.name('ports')}:", f"a port on ::1 is served on {LOOPBACK} instead")
            yield port


def _is_on_ipv6_loopback(service: Section, node: Node, port: PortConfig) -> bool:
    if port.host_ip != LOOPBACK:
        return False
    if isinstance(node, Table):
        return "." not in Section(node, service.name("ports")).text("host_ip")
    return "." not in split_address(service.text_of("ports", node))[0]


def _identity(port: PortConfig) -> tuple[int, str] | None:
    return (port.published_port, port.protocol) if port.published_port else None


def _ports(service: Section, node: Node, warnings: Warnings) -> tuple[PortConfig, ...]:
    if isinstance(node, Table):
        return _long_ports(Section(node, service.name("ports")), warnings)
    text = service.text_of("ports", node)
    with located(node.location, service.name("ports")):
        return parse_bound_port(text)


def _long_ports(port: Section, warnings: Warnings) -> tuple[PortConfig, ...]:
    port.check_keys(PORT, warnings)
    with located(port.location, port.name("protocol")):
        protocol = check_protocol(port.text("protocol") or "tcp")
    with located(port.location, port.name("host_ip")):
        host_ip = served_address(port.text("host_ip"))
    config = PortConfig(
        name=port.text("name"),
        protocol=protocol,
        target_port=_port_number(port, "target", minimum=1),
        publish_mode=port.choice("mode", keywords(PublishMode), PublishMode.INGRESS),
        host_ip=host_ip,
    )
    return tuple(replace(config, published_port=number) for number in _published_numbers(port))


def _published_numbers(port: Section) -> Iterable[int]:
    if port.is_blank("published"):
        return (0,)
    if "-" in port.text("published")[1:]:
        return port.parsed("published", lambda text: port_range(text, text), range(0))
    return (_port_number(port, "published", minimum=0),)


def _port_number(port: Section, key: str, *, minimum: int) -> int:
    node = port.get(key)
    if node is None and minimum:
        raise failure(port.location, f"{port.path} has no {key}", "Write target: the port inside the container.")
    number = port.integer(key, minimum=minimum)
    if number > PORT_MAX and node is not None:
        raise port.type_error(key, node, f"at most {PORT_MAX}")
    return number
