"""Parse a service's `ports`, in short and long syntax. The routes among them are in routes.py."""

from collections.abc import Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.document import FilePosition, Node, Table, failure, located
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import PORT
from pyswarm.cli.compose.merge import drop_replaced
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.routes import is_route
from pyswarm.common.values.ports import (
    ANY_ADDRESSES,
    LOOPBACK,
    PORT_MAX,
    check_protocol,
    parse_short_port,
    port_range,
    without_address,
)
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.model.states import PublishMode, keywords

LOOPBACK_KEY = "x-loopback"
"""Makes a port's `host_ip` count, which Docker's `stack deploy` ignores. `pyswarm up` sets it."""


class RestrictedPort(Struct, frozen=True):
    """A port that the file binds to one address, and that would be published on all addresses."""

    port: PortConfig
    address: str
    location: FilePosition


def ports_of(service: Section, warnings: Warnings) -> tuple[PortConfig, ...]:
    """Return the service's published ports. Raises InvalidStackFile."""
    entries = _entries(service, warnings)
    for item in _restricted(service, entries):
        warnings.add(
            item.location,
            f"{service.name('ports')}:",
            f"the address {item.address} is ignored: the port is published on every address of the node; "
            "use a firewall to restrict access",
        )
    # Drop duplicates, as files often list a port for both IPv4 and IPv6. Keep all entries without a published port.
    return tuple({port if port.published_port else index: port for index, (_, port) in enumerate(entries)}.values())


def restricted_ports_of(service: Section) -> tuple[RestrictedPort, ...]:
    return _restricted(service, _entries(service, Warnings()))


def _entries(service: Section, warnings: Warnings) -> Sequence[tuple[Node, PortConfig]]:
    """Return each port with its entry, omitting those that a later file replaces."""
    nodes = [node for node in service.items("ports") if not is_route(node)]
    entries = [(node, (node, port)) for node in nodes for port in _ports(service, node, warnings)]
    return drop_replaced(entries, lambda entry: _identity(entry[1]))


def _identity(port: PortConfig) -> tuple[int, str] | None:
    return (port.published_port, port.protocol) if port.published_port else None


def _ports(service: Section, node: Node, warnings: Warnings) -> tuple[PortConfig, ...]:
    if isinstance(node, Table):
        return _long_ports(Section(node, service.name("ports")), warnings)
    _, text = without_address(service.text_of("ports", node))
    with located(node.location, service.name("ports")):
        return parse_short_port(text)


def _restricted(service: Section, entries: Iterable[tuple[Node, PortConfig]]) -> tuple[RestrictedPort, ...]:
    ports = (RestrictedPort(port, _address(service, node), node.location) for node, port in entries)
    return tuple(item for item in ports if item.address not in ANY_ADDRESSES and not item.port.host_ip)


def _address(service: Section, node: Node) -> str:
    if isinstance(node, Table):
        return Section(node, service.name("ports")).text("host_ip")
    address, _ = without_address(service.text_of("ports", node))
    return address


def _long_ports(port: Section, warnings: Warnings) -> tuple[PortConfig, ...]:
    port.check_keys(PORT, warnings)
    with located(port.location, port.name("protocol")):
        protocol = check_protocol(port.text("protocol") or "tcp")
    config = PortConfig(
        name=port.text("name"),
        protocol=protocol,
        target_port=_port_number(port, "target", minimum=1),
        publish_mode=port.choice("mode", keywords(PublishMode), PublishMode.INGRESS),
        host_ip=(port.text("host_ip") or LOOPBACK) if port.flag(LOOPBACK_KEY) else "",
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
