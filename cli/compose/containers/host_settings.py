"""Parse a service's DNS settings, `extra_hosts`, `sysctls` and `ulimits`."""

from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import ULIMIT
from pyswarm.cli.compose.reader import Section
from pyswarm.common.validation.host_settings import parse_host
from pyswarm.proto.model.spec import Ulimit


def string_or_list(service: Section, key: str) -> tuple[str, ...]:
    """Return the string or list of strings under `key`, without those that unset variables left empty."""
    return tuple(filter(None, service.texts(key) if isinstance(service.get(key), Sequence) else (service.text(key),)))


def hosts_of(service: Section) -> tuple[str, ...]:
    """Return `NAME:ADDRESS` entries. The file may also use `=` or a mapping. Raises InvalidStackFile."""
    node = service.get("extra_hosts")
    if isinstance(node, Table):
        hosts = service.section("extra_hosts")
        return tuple(f"{name}:{address}" for name in node.entries for address in string_or_list(hosts, name) or ("",))
    return tuple(map(parse_host, service.texts("extra_hosts")))


def sysctls_of(service: Section) -> dict[str, str]:
    """Return the kernel settings. Raises InvalidStackFile."""
    sysctls = {}
    for name, value, location in service.pairs("sysctls"):
        if value is None:
            raise failure(location, f"{service.name('sysctls')}.{name} has no value", "Write NAME: VALUE.")
        sysctls[name] = value
    return sysctls


def ulimits_of(service: Section, warnings: Warnings) -> tuple[Ulimit, ...]:
    """Return the limits: one number for both, or `soft` and `hard`. Raises InvalidStackFile."""
    section = service.section("ulimits")
    return tuple(_ulimit(section, name, node, warnings) for name, node in section.table.entries.items())


def _ulimit(section: Section, name: str, node: Node, warnings: Warnings) -> Ulimit:
    if isinstance(node, Scalar):
        value = section.integer(name, minimum=-1)
        return Ulimit(name, value, value)
    limit = section.checked_section(name, ULIMIT, warnings)
    if limit.get("soft") is None or limit.get("hard") is None:
        raise failure(limit.location, f"{limit.path} needs soft and hard", "Set both, or write a single number.")
    return Ulimit(name, limit.integer("soft", minimum=-1), limit.integer("hard", minimum=-1))
