"""Translate the machine's proxy variables, resolv.conf and hosts file into those of a lab's hosts. Pure."""

from collections.abc import Mapping
from ipaddress import IPv4Address
from typing import Final
from urllib.parse import urlsplit

from pyswarm.common.values.resolv_conf import is_on_loopback, parse_nameservers
from pyswarm.deploy.lab.topology import GATEWAY, LAB_RANGE

_PROXY_VARIABLES: Final = ("http_proxy", "https_proxy", "all_proxy")
_NEVER_PROXIED: Final = ("localhost", "127.0.0.1", "registry", GATEWAY, LAB_RANGE)


def proxy_variables(environment: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Return the hosts' variables in both cases, and a warning for each proxy that they cannot use."""
    variables, warnings = {}, []
    for name in _PROXY_VARIABLES:
        if url := _either_case(environment, name):
            if problem := _proxy_problem(url):
                warnings.append(f"the lab does not use {name.upper()}: {problem}")
            else:
                variables[name] = url
    if variables:
        exceptions = _either_case(environment, "no_proxy")
        # Most programs accept `*` only as the whole value.
        variables["no_proxy"] = "*" if exceptions == "*" else ",".join(filter(None, (exceptions, *_NEVER_PROXIED)))
    return variables | {name.upper(): value for name, value in variables.items()}, warnings


def resolv_conf(machines_file: str) -> str:
    """The gateway passes queries to the machine's first server, whichever that is then. The others are a fallback."""
    servers = [GATEWAY, *filter(_is_reachable, parse_nameservers(machines_file))]
    settings = [line for line in machines_file.splitlines() if line.startswith(("search", "domain", "options"))]
    return "".join(f"{line}\n" for line in (*(f"nameserver {server}" for server in servers[:3]), *settings))


def hosts_file(labs_file: str, machines_file: str) -> str:
    """Add the machine's entries that mean the same on a host. The lab's own names take precedence."""
    own_names, lines = set(labs_file.split()), []
    for line in machines_file.splitlines():
        address, *names = line.partition("#")[0].split() or [""]
        if _is_reachable(address) and (names := [name for name in names if name not in own_names]):
            lines.append(f"{address} {' '.join(names)}\n")
    return labs_file + "".join(lines)


def _either_case(environment: Mapping[str, str], name: str) -> str:
    return (environment.get(name.upper()) or environment.get(name, "")).strip()


def _proxy_problem(url: str) -> str:
    """The text does not quote the URL, which may have a password."""
    try:
        host = urlsplit(url if "://" in url else f"http://{url}").hostname
    except ValueError:
        host = None
    if not host:
        return "it is not a URL\nWrite it as http://HOST:PORT."
    if host in ("localhost", "0.0.0.0") or is_on_loopback(host):
        return "a lab cannot reach this machine's loopback\nName another address at which the proxy listens."
    return ""


def _is_reachable(text: str) -> bool:
    try:
        address = IPv4Address(text)
    except ValueError:
        return False
    return not (address.is_loopback or address.is_link_local or address.is_unspecified)
