"""Give the addresses in a service's `ports` Compose's meaning, or refuse them (pure)."""

from collections.abc import Iterator
from ipaddress import IPv6Address, ip_address

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.endpoints import LOOPBACK_KEY, RestrictedPort, ports_of, restricted_ports_of
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.routes import is_route
from pyswarm.cli.compose.trees import with_entries
from pyswarm.common.values.ports import LOOPBACK, is_loopback_ipv4


def with_loopback_ports(service: Section, warnings: Warnings) -> Table:
    """Mark the ports on a loopback address for the parser. Raises InvalidStackFile for any other specific address."""
    restricted = restricted_ports_of(service)
    if not restricted:
        return service.table
    on_ipv4 = {entry.port for entry in restricted if is_loopback_ipv4(entry.address)}
    items: list[Node] = []
    for item in service.items("ports"):
        alone = Section(with_entries(service.table, {"ports": Sequence((item,), item.location)}), service.path)
        entries = () if is_route(item) else restricted_ports_of(alone)
        if not entries:
            items.append(item)
        elif not (_is_ipv6(entries[0].address) and on_ipv4.issuperset(ports_of(alone, Warnings()))):
            items += _loopback_entries(item, entries, _served_address(service, entries[0], warnings))
    return with_entries(service.table, {"ports": Sequence(tuple(items), service.table.entries["ports"].location)})


def _is_ipv6(address: str) -> bool:
    return ":" in address


def _served_address(service: Section, entry: RestrictedPort, warnings: Warnings) -> str:
    try:
        address = ip_address(entry.address)
    except ValueError as error:
        message = f'{service.name("ports")}: "{entry.address}" is not an IP address'
        raise failure(entry.location, message, f"Write {LOOPBACK} to keep the port off the network.") from error
    if isinstance(address, IPv6Address):
        address = address.ipv4_mapped or address
    if not address.is_loopback:
        raise failure(
            entry.location,
            f"{service.name('ports')}: a port cannot be published only on {entry.address}: "
            "each node has its own addresses, and the service may run on any of them",
            f"Write {LOOPBACK} instead, and reach the port from your machine with `pyswarm service port-forward`. "
            "To serve a private network, first restrict the port with a firewall, then remove the address.",
        )
    if address.version == 4:
        return str(address)
    warnings.add(entry.location, f"{service.name('ports')}:", f"a port on ::1 is served on {LOOPBACK} instead")
    return LOOPBACK


def _loopback_entries(item: Node, entries: tuple[RestrictedPort, ...], address: str) -> Iterator[Table]:
    """Yield an entry in the long syntax, which takes several for a range."""
    marks = _scalars({"host_ip": address, LOOPBACK_KEY: "true"}, item.location)
    if isinstance(item, Table):
        yield with_entries(item, marks)
        return
    for port in (entry.port for entry in entries):
        texts = {"target": str(port.target_port), "published": str(port.published_port), "protocol": port.protocol}
        yield with_entries(Table({}, {}, item.location), _scalars(texts, item.location) | marks)


def _scalars(texts: dict[str, str], location: FilePosition) -> dict[str, Node]:
    return {key: Scalar(text, location) for key, text in texts.items()}
