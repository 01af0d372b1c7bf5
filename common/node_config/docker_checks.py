"""Validators for the keys that `config.toml` shares with Docker's daemon.json, in that file's format.

As in checks.py, each returns the parsed value or raises ValueError. The rules for DNS settings, ulimits and log drivers
are those for containers. They are imported only if a key is set, because every daemon loads this module.
"""

import ipaddress
from pathlib import PurePosixPath
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from pyswarm.common.node_config import checks
from pyswarm.proto.model.spec import LOG_DRIVERS, ContainerSpec, LogDriver, Ulimit

_SMALLEST_SUBNET_BITS = 30


class ExplainedError(ValueError):
    """An invalid value. The message names the wrong part and its correction, and is shown instead of the value."""


class AddressPool(NamedTuple):
    """A range of addresses, `base`, that is divided into subnets with the prefix length `size`."""

    base: str
    size: int


def registry_mirrors(value: object) -> tuple[str, ...]:
    """Return the URLs without duplicates, each with a trailing slash, as `docker info` shows them."""
    return tuple(dict.fromkeys(map(_mirror, checks.texts(value))))


def _mirror(text: str) -> str:
    if "@" in text:
        raise ExplainedError("a mirror's URL contains a user name or password. Use `pyswarm login MIRROR` instead.")
    url = urlsplit(text)
    if url.scheme not in ("http", "https") or not url.hostname or url.port == 0:
        raise ValueError("not an HTTP URL")
    if "?" in text or "#" in text or " " in text or not text.isprintable():
        raise ValueError("the URL has a query, a fragment or white space")
    return f"{url.scheme}://{url.netloc}{url.path.rstrip('/')}/"


def log_driver(value: object) -> str:
    if value not in LOG_DRIVERS:
        raise ValueError("unknown log driver")
    return str(value)


def log_options(value: object) -> tuple[tuple[str, str], ...]:
    """Check only the shape; `log_option_errors` checks the options against the driver."""
    if not isinstance(value, dict):
        raise ExplainedError('expected a table of strings, such as {max-size = "10m", max-file = "3"}')
    for name, text in value.items():
        if not isinstance(text, str):
            raise ExplainedError(f"the value of {name} is not a string. Put it in double quotes.")
    return tuple(value.items())


def log_option_errors(driver: str, options: tuple[tuple[str, str], ...]) -> list[str]:
    if driver == "json-file" and not options:
        return []
    from pyswarm.common.specs.log_settings import complete_log_driver_problems

    problems = complete_log_driver_problems(LogDriver(driver, dict(options)))
    return [f"log-opts: {problem.message}. {problem.remedy}" for problem in problems]


def data_root(value: object) -> str:
    if not (text := checks.text(value)):
        return ""
    path = PurePosixPath(text)
    # Commas and colons are separators in overlayfs mount options.
    if not path.is_absolute() or ".." in path.parts or len(path.parts) < 2 or set(text) & set(",:\\"):
        raise ValueError("not a usable absolute path")
    return "/" + "/".join(path.parts[1:])


def dns_servers(value: object) -> tuple[str, ...]:
    return tuple(str(ipaddress.ip_address(text)) for text in checks.texts(value))


def dns_search(value: object) -> tuple[str, ...]:
    return _validated(ContainerSpec(dns_search=checks.texts(value))).dns_search


def dns_options(value: object) -> tuple[str, ...]:
    return _validated(ContainerSpec(dns_options=checks.texts(value))).dns_options


def address_pools(value: object) -> tuple[AddressPool, ...]:
    if not isinstance(value, list):
        raise ValueError("not a list")
    return tuple(map(_address_pool, value))


def _address_pool(value: object) -> AddressPool:
    table = _table(value, {"base", "size"})
    base, size = ipaddress.ip_network(checks.text(table.get("base")), strict=False), _integer(table.get("size"))
    largest = _SMALLEST_SUBNET_BITS if base.version == 4 else 126
    if not base.prefixlen <= size <= largest:
        raise ExplainedError(f"{base} cannot be divided into /{size}. Give a size from {base.prefixlen} to {largest}.")
    return AddressPool(str(base), size)


def ulimits(value: object) -> tuple[Ulimit, ...]:
    if not isinstance(value, dict):
        raise ValueError("not a table")
    return _validated(ContainerSpec(ulimits=tuple(_ulimit(name, limit) for name, limit in value.items()))).ulimits


def _ulimit(name: str, value: object) -> Ulimit:
    table = _table(value, {"name", "soft", "hard"})
    if table.get("name", name) != name:
        raise ExplainedError(f"the Name of {name} differs from its key. Leave Name out.")
    return Ulimit(name, _integer(table.get("soft")), _integer(table.get("hard")))


def _table(value: object, keys: set[str]) -> dict[str, Any]:
    """Return a table with its keys in lower case: Docker reads daemon.json without regard to case."""
    if not isinstance(value, dict):
        raise ValueError("not a table")
    table = {name.lower(): content for name, content in value.items()}
    if len(table) != len(value) or not table.keys() <= keys:
        raise ValueError("unknown or repeated key")
    return table


def _integer(value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or abs(value) >= 1 << 63:
        raise ValueError("not a 64-bit integer")
    return value


def _validated(spec: ContainerSpec) -> ContainerSpec:
    if spec == ContainerSpec():
        return spec
    from pyswarm.common.validation.host_settings import host_settings_problems

    for problem in host_settings_problems(spec):
        raise ExplainedError(f"{problem.message}. {problem.remedy}")
    return spec
