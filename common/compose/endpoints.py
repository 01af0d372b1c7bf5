"""Parse a service's `ports`, in short and long syntax. The routes among them are in routes.py."""

from collections.abc import Iterable

from msgspec.structs import replace

from pyswarm.common.compose.document import Node, Table, failure
from pyswarm.common.compose.file_warnings import Warnings
from pyswarm.common.compose.known_keys import PORT
from pyswarm.common.compose.merge import latest
from pyswarm.common.compose.reader import Section
from pyswarm.common.compose.routes import is_route
from pyswarm.common.values.ports import (
    ANY_ADDRESSES,
    PORT_MAX,
    check_protocol,
    parse_short_port,
    port_range,
    without_address,
)
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.model.states import PublishMode

_PUBLISH_MODES = {"ingress": PublishMode.INGRESS, "host": PublishMode.HOST}


def ports_of(service: Section, warnings: Warnings) -> tuple[PortConfig, ...]:
    """Return the service's published ports. Raises InvalidStackFile."""
    nodes = [node for node in service.items("ports") if not is_route(node)]
    entries = [(node, port) for node in nodes for port in _ports(service, node, warnings)]
    kept = latest([(entry[0], entry) for entry in entries], lambda entry: _identity(entry[1]))
    for node, _ in kept:
        _check_address(service, node)
    ports = [port for _, port in kept]
    # Files list a port twice for IPv4 and IPv6. Each entry without a published number gets a port of its own.
    return tuple({port if port.published_port else index: port for index, port in enumerate(ports)}.values())


def _identity(port: PortConfig) -> tuple[int, str] | None:
    return (port.published_port, port.protocol) if port.published_port else None


def _ports(service: Section, node: Node, warnings: Warnings) -> tuple[PortConfig, ...]:
    if isinstance(node, Table):
        return _long_ports(Section(node, service.name("ports")), warnings)
    _, text = without_address(service.text_of("ports", node))
    try:
        return parse_short_port(text)
    except InvalidArgument as error:
        raise failure(node.location, f"{service.name('ports')}: {error.message}", error.remedy) from error


def _check_address(service: Section, node: Node) -> None:
    path = service.name("ports")
    if isinstance(node, Table):
        address = Section(node, path).text("host_ip")
    else:
        address, _ = without_address(service.text_of("ports", node))
    if address not in ANY_ADDRESSES:
        raise failure(
            node.location,
            f"{path}: a port cannot be published only on {address}: it would be open on every address of every node",
            "If only other services connect to it, remove the entry; `pyswarm service port-forward` reaches it "
            "from your machine. Otherwise restrict the port with a firewall, then remove the address.",
        )


def _long_ports(port: Section, warnings: Warnings) -> tuple[PortConfig, ...]:
    port.check_keys(PORT, warnings)
    try:
        protocol = check_protocol(port.text("protocol") or "tcp")
    except InvalidArgument as error:
        raise failure(port.location, f"{port.name('protocol')}: {error.message}", error.remedy) from error
    config = PortConfig(
        name=port.text("name"),
        protocol=protocol,
        target_port=_port_number(port, "target", least=1),
        publish_mode=port.choice("mode", _PUBLISH_MODES, PublishMode.INGRESS),
    )
    return tuple(replace(config, published_port=number) for number in _published_numbers(port))


def _published_numbers(port: Section) -> Iterable[int]:
    if port.is_blank("published"):
        return (0,)
    if "-" in port.text("published")[1:]:
        return port.parsed("published", lambda text: port_range(text, text), range(0))
    return (_port_number(port, "published", least=0),)


def _port_number(port: Section, key: str, *, least: int) -> int:
    node = port.get(key)
    if node is None and least:
        raise failure(port.location, f"{port.path} has no {key}", "Write target: the port inside the container.")
    number = port.integer(key, least=least)
    if number > PORT_MAX and node is not None:
        raise port.type_error(key, node, f"at most {PORT_MAX}")
    return number
