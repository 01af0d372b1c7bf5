"""Parse resolv.conf(5), and identify DNS servers that listen on the host's loopback (pure).

A container has its own loopback interface. It therefore sends its queries to the host's address, and the
worker's firewall rules forward them to such a server.
"""

from typing import Final, NamedTuple

from pyswarm.common.values.network_address import unmapped_address

EMBEDDED_DNS_ADDRESS: Final = "127.0.0.11"
"""The DNS server of a container on a network. It is Docker's address, which applications hard-code."""

RESOLVER_FILES: Final = ("/etc/resolv.conf", "/run/systemd/resolve/resolv.conf")
"""With systemd-resolved, the first lists only its loopback stub and the second its upstream servers."""


class DnsDefaults(NamedTuple):
    """The DNS defaults in config.toml. They override the host's settings, and a container's own override them."""

    servers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


NO_DNS_DEFAULTS: Final = DnsDefaults()


def parse_nameservers(resolv_conf: str) -> list[str]:
    """Return the addresses of the `nameserver` lines, in order."""
    lines = (line.split() for line in resolv_conf.splitlines())
    return [words[1] for words in lines if len(words) > 1 and words[0] == "nameserver"]


def search_domains(resolv_conf: str) -> list[str]:
    """Return the search domains. The last `search` or `domain` line wins."""
    lines = [line.split() for line in resolv_conf.splitlines()]
    return next((words[1:] for words in reversed(lines) if len(words) > 1 and words[0] in ("search", "domain")), [])


def is_on_loopback(server: str) -> bool:
    """Whether a DNS server is reachable only from the host itself."""
    try:
        return unmapped_address(server).is_loopback
    except ValueError:
        return False


def loopback_resolver(resolv_conf: str) -> str:
    """Return the host's loopback DNS server, or "" if it uses none.

    A server at ::1 is assumed to listen at 127.0.0.1 too, because containers use IPv4.
    """
    address = next((server for server in parse_nameservers(resolv_conf) if is_on_loopback(server)), "")
    return "127.0.0.1" if ":" in address else address
