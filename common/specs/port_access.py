"""Decide from a service's spec who may connect to each of its published ports (pure).

The managers apply the result to `Service.ports` (manager/core/allocator/port_access.py), and the nodes enforce it.
"""

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.values.ports import LOOPBACK, WILDCARD, port_range
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import PortConfig, ServiceSpec

LABEL_PREFIX: Final = "com.pyswarm.ports."


class Access(StrEnum):
    """Who may connect. Each has a service label, whose value lists target ports: `5432,11211/udp,7000-7005`."""

    PUBLIC = "public"
    PRIVATE = "private"
    LOOPBACK = "loopback"

    @property
    def label(self) -> str:
        return LABEL_PREFIX + self.value


PRIVATE_BY_DEFAULT: Final[Mapping[str, tuple[int, ...]]] = {
    "ActiveMQ": (61616,),
    "ArangoDB": (8529,),
    "Beanstalkd": (11300,),
    "Cassandra": (9042, 9160),
    "ClickHouse": (8123,),
    "CockroachDB": (26257,),
    "Couchbase": (11210,),
    "CouchDB": (5984,),
    "Elasticsearch": (9200, 9300),
    "etcd": (2379, 2380),
    "Firebird": (3050,),
    "InfluxDB": (8086,),
    "Kafka": (9092, 9093, 9094, 19092, 29092),
    "Meilisearch": (7700,),
    "Memcached": (11211,),
    "Milvus": (19530,),
    "MongoDB": (27017, 27018, 27019),
    "MySQL": (3306, 33060),
    "NATS": (4222, 6222),
    "Neo4j": (7474, 7687),
    "Oracle": (1521,),
    "PostgreSQL": (5432, 5433, 6432),
    "Pulsar": (6650,),
    "Qdrant": (6333, 6334),
    "RabbitMQ": (4369, 5671, 5672, 15672, 25672),
    "Redis": (6379, 6380, 16379, 26379),
    "RethinkDB": (28015, 29015),
    "Solr": (8983,),
    "SQL Server": (1433,),
    "ZooKeeper": (2181,),
}
"""The usual target ports of databases, caches and queues. Ports that web servers use too, such as 9000, are missing."""

_PROGRAM_OF: Final = {number: name for name, numbers in PRIVATE_BY_DEFAULT.items() for number in numbers}
_DATAGRAM_PORTS: Final = frozenset({11211})
"""The others are TCP only. Games use some of their numbers for UDP, as Steam does with 27017."""

_PROTOCOLS: Final = ("tcp", "udp", "sctp")
_SYNTAX_REMEDY: Final = "List target ports, which are those inside the container: 5432,11211/udp,7000-7005."

Target = tuple[int, str]
"""A target port and its protocol."""


class ListEntry(NamedTuple):
    """One entry of a label's value. Without a protocol, it covers all."""

    text: str
    numbers: range
    protocol: str

    def covers(self, port: PortConfig) -> bool:
        return port.target_port in self.numbers and self.protocol in ("", port.protocol)


def target_of(port: PortConfig) -> Target:
    return port.target_port, port.protocol


def access_of(port: PortConfig) -> Access:
    """Return who may connect to one of `Service.ports`."""
    if port.host_ip:
        return Access.LOOPBACK
    return Access.PRIVATE if port.is_private else Access.PUBLIC


def usual_program(port: PortConfig) -> str:
    """Return the database, cache or queue that usually has this target port, or ""."""
    is_usual_protocol = port.protocol == "tcp" or port.target_port in _DATAGRAM_PORTS
    return _PROGRAM_OF.get(port.target_port, "") if is_usual_protocol else ""


class PortRules:
    """What a spec's labels and ports say about access."""

    def __init__(self, spec: ServiceSpec) -> None:
        self._labelled: dict[Target, Access] = {}
        for access in Access:
            if access.label in spec.labels:
                targets = _listed_targets(spec.labels[access.label], spec.endpoint_spec.ports)
                self._labelled |= dict.fromkeys(targets, access)

    def stated(self, port: PortConfig) -> Access | None:
        """Return the access that the author has chosen for a port of the spec; None if the default applies."""
        if port.host_ip or port.is_private:
            return access_of(port)
        return self._labelled.get(target_of(port))

    def applied(self, port: PortConfig) -> PortConfig:
        """Return a port of the spec as the nodes are to serve it."""
        access = self.stated(port) or (Access.PRIVATE if usual_program(port) else Access.PUBLIC)
        if access is Access.LOOPBACK:
            return replace(port, host_ip=port.host_ip or LOOPBACK, is_private=False)
        return replace(port, is_private=True) if access is Access.PRIVATE else port


def ports_left_open(service: Service) -> list[PortConfig]:
    """Return the ports that are still public because they were published before a rule that closes them."""
    if not service.ports:
        return []
    rules = PortRules(service.spec)
    return [port for port in service.ports if access_of(port) is Access.PUBLIC and rules.applied(port) != port]


def private_by_default(service: Service) -> list[PortConfig]:
    """Return the ports that are private although the spec does not say so."""
    rules = PortRules(service.spec)
    unstated = {target_of(port) for port in service.spec.endpoint_spec.ports if rules.stated(port) is None}
    return [port for port in service.ports if port.is_private and target_of(port) in unstated]


def format_targets(targets: Iterable[Target]) -> str:
    """Return the value of a label that lists exactly these targets."""
    ranges: list[tuple[int, int, str]] = []
    for protocol, number in sorted({(protocol, number) for number, protocol in targets}):
        if ranges and ranges[-1][1:] == (number - 1, protocol):
            ranges[-1] = (ranges[-1][0], number, protocol)
        else:
            ranges.append((number, number, protocol))
    return ",".join(f"{first}{f'-{last}' if last != first else ''}/{protocol}" for first, last, protocol in ranges)


def labelled_targets(spec: ServiceSpec, access: Access) -> set[Target]:
    """Return the targets of the spec's ports that the label of `access` lists."""
    return _listed_targets(spec.labels.get(access.label, ""), spec.endpoint_spec.ports)


def with_wildcards_as_label(spec: ServiceSpec) -> ServiceSpec:
    """Replace the address 0.0.0.0 of the spec's ports with the label that means the same.

    Docker's client and earlier releases keep a label, whereas they would drop an address or refuse it.
    """
    ports = spec.endpoint_spec.ports
    if not (wildcards := {target_of(port) for port in ports if port.host_ip == WILDCARD}):
        return spec
    ports = tuple(replace(port, host_ip="") if port.host_ip == WILDCARD else port for port in ports)
    return with_public_targets(replace(spec, endpoint_spec=replace(spec.endpoint_spec, ports=ports)), wildcards)


def with_public_targets(spec: ServiceSpec, targets: set[Target]) -> ServiceSpec:
    """Append to the label, so that validation still sees a mistake in what it had."""
    if not (missing := targets - labelled_targets(spec, Access.PUBLIC)):
        return spec
    listed = filter(None, (spec.labels.get(Access.PUBLIC.label), format_targets(missing)))
    return replace(spec, labels={**spec.labels, Access.PUBLIC.label: ",".join(listed)})


def with_label(spec: ServiceSpec, access: Access, targets: set[Target]) -> ServiceSpec:
    """Return the spec with a label that lists `targets`. A label that does so already keeps its wording."""
    if targets == labelled_targets(spec, access):
        return spec
    labels = {key: value for key, value in spec.labels.items() if key != access.label}
    return replace(spec, labels=labels | ({access.label: format_targets(targets)} if targets else {}))


def _listed_targets(value: str, ports: Iterable[PortConfig]) -> set[Target]:
    """An earlier release may have stored any text, which lists nothing. `port_label_problems` refuses a new one."""
    try:
        entries = parse_port_list(value)
    except InvalidArgument:
        return set()
    return {target_of(port) for port in ports if any(entry.covers(port) for entry in entries)}


def parse_port_list(value: str) -> list[ListEntry]:
    """Return the entries of a label's value. Raises InvalidArgument."""
    entries = []
    for text in value.replace(",", " ").split():
        numbers, slash, protocol = text.lower().partition("/")
        if (slash and protocol not in _PROTOCOLS) or not numbers.replace("-", "").isdigit():
            raise InvalidArgument(f'"{text[:40]}" is not a port', remedy=_SYNTAX_REMEDY)
        entries.append(ListEntry(text, port_range(numbers, text[:40], remedy=_SYNTAX_REMEDY), protocol))
    return entries
