"""Read which name servers a machine asks (resolv.conf(5)), and tell those apart that nobody else reaches (pure).

A container has a loopback of its own: a resolver that listens on the machine's is reached at the address by which the
container finds the machine, from where the worker's rules lead to it.
"""

import ipaddress
from typing import Final

OWN_RESOLVER: Final = "127.0.0.11"
"""Where a container on a network asks for names, as with Docker: programs' configurations name it."""

RESOLVER_FILES: Final = ("/etc/resolv.conf", "/run/systemd/resolve/resolv.conf")
"""With systemd-resolved the first names only its own address on the loopback, the second the servers that it asks."""


def name_servers(resolv_conf: str) -> list[str]:
    """Return the addresses behind `nameserver`, in their order."""
    lines = (line.split() for line in resolv_conf.splitlines())
    return [words[1] for words in lines if len(words) > 1 and words[0] == "nameserver"]


def search_domains(resolv_conf: str) -> list[str]:
    """Return what a resolver tries behind a short name: the last line that says so counts."""
    lines = [line.split() for line in resolv_conf.splitlines()]
    return next((words[1:] for words in reversed(lines) if len(words) > 1 and words[0] in ("search", "domain")), [])


def is_on_loopback(server: str) -> bool:
    """Whether only the machine itself reaches a name server."""
    try:
        return ipaddress.ip_address(server).is_loopback
    except ValueError:
        return False


def loopback_resolver(resolv_conf: str) -> str:
    """Return where on its loopback a machine asks for names, "" if it does not. Whoever listens at ::1 is taken to
    listen at 127.0.0.1 as well: containers speak IPv4."""
    found = next((server for server in name_servers(resolv_conf) if is_on_loopback(server)), "")
    return "127.0.0.1" if ":" in found else found
