"""The contents of /etc/hosts, /etc/hostname and /etc/resolv.conf inside a container. Pure."""

from collections.abc import Iterable, Sequence
from functools import lru_cache

from pyswarm.common.values.resolv_conf import (
    EMBEDDED_DNS_ADDRESS,
    NO_DNS_DEFAULTS,
    DnsDefaults,
    is_on_loopback,
    parse_nameservers,
    search_domains,
)
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.v1 import runtime_pb2 as pb

_LOOPBACK = """127.0.0.1\tlocalhost
::1\tlocalhost ip6-localhost ip6-loopback
fe00::0\tip6-localnet
ff00::0\tip6-mcastprefix
ff02::1\tip6-allnodes
ff02::2\tip6-allrouters
"""

NAMES = ("hostname", "hosts", "resolv.conf")

LINKS = {"mtab": "/proc/mounts"}
"""Symlinks added to /etc unless the image has these entries. Old programs read the mount table from mtab."""


def paths_to_mount(destinations: Iterable[str]) -> list[str]:
    """Return the paths of the files to mount. A container's own mount at exactly such a path replaces that file."""
    mounted = set(destinations)
    return [path for name in NAMES if (path := f"/etc/{name}") not in mounted]


def hosts(hostname: str, extra: Sequence[str], domainname: str = "") -> str:
    """Return /etc/hosts; `extra` holds `name:address` (an IPv6 address may contain colons)."""
    lines = []
    for line in extra:
        name, _, address = line.partition(":")
        if not name or not address or any(c.isspace() for c in line):
            raise InvalidArgument(f"invalid extra host {line!r}: expected `name:address`", remedy="Write web:10.0.0.5.")
        lines.append(f"{address.strip('[]')}\t{name}\n")
    own_entry = f"127.0.1.1\t{hostname}\n" if not any(line.split("\t")[1] == f"{hostname}\n" for line in lines) else ""
    text = own_entry + "".join(lines)
    if domainname:  # first, because `hostname --fqdn` uses the first name
        text = text.replace(f"\t{hostname}\n", f"\t{hostname}.{domainname} {hostname}\n")
    return _LOOPBACK + text


def hosts_of_node(node_hosts: str, hostname: str) -> str:
    """Return /etc/hosts of a container on the host's network: the host's file, in which its hostname resolves."""
    lines = node_hosts.splitlines()
    if not any(hostname in line.partition("#")[0].split()[1:] for line in lines):
        lines.append(f"127.0.1.1\t{hostname}")
    return "".join(f"{line}\n" for line in lines)


def merge_hosts(current: str, *, old: str, new: str) -> str:
    """Apply the difference between two generated versions of /etc/hosts to the file, which may have been edited."""
    if current == old:
        return new
    old_lines, new_lines = old.splitlines(), new.splitlines()
    removed = set(old_lines) - set(new_lines)
    lines = [line for line in current.splitlines() if line not in removed]
    lines += [line for line in new_lines if line not in old_lines and line not in lines]
    return "".join(f"{line}\n" for line in lines)


def merge_resolv_conf(current: str, *, old: str, new: str) -> str:
    """As in Docker, a resolv.conf that the container has edited is left alone."""
    return new if current == old else current


def resolv_conf(config: pb.ContainerConfig, host_conf: str, defaults: DnsDefaults = NO_DNS_DEFAULTS) -> str:
    """Return /etc/resolv.conf: the requested DNS servers, else the node's defaults, else those of the host that a
    container can reach. Likewise for search domains, where "." means none, and options.

    `host_conf` is the content of the host's resolv.conf.
    """
    servers = list(config.dns_servers or defaults.servers)
    search = [domain for domain in config.dns_search or defaults.search or search_domains(host_conf) if domain != "."]
    explicit_options = options = list(config.dns_options or defaults.options)
    if not servers and config.network_namespace == HOST:
        servers = parse_nameservers(host_conf)
    elif not servers:
        reachable = (_reachable_address(server, config.machines_resolver) for server in parse_nameservers(host_conf))
        servers = [server for server in dict.fromkeys(reachable) if server]
    for line in host_conf.splitlines():
        words = line.split()
        if len(words) > 1 and words[0] == "options" and not explicit_options:
            options = words[1:]
    if list(config.dns_servers) == [EMBEDDED_DNS_ADDRESS] and not any(map(_is_ndots, explicit_options)):
        # Service names have no dot, and must be looked up as they are before any search domain is tried.
        options = [*(option for option in options if not _is_ndots(option)), "ndots:0"]
    lines = [f"nameserver {server}" for server in servers]
    lines += [f"search {' '.join(search)}"] * bool(search) + [f"options {' '.join(options)}"] * bool(options)
    return "".join(f"{line}\n" for line in lines)


def has_reachable_server(host_conf: str) -> bool:
    """Whether a resolv.conf lists a DNS server that every container can reach."""
    return any(_reachable_address(server, "") for server in parse_nameservers(host_conf))


def _is_ndots(option: str) -> bool:
    return option.startswith("ndots:")


@lru_cache(maxsize=32)  # parsing addresses is slow, and every start parses the same ones
def _reachable_address(server: str, machines_resolver: str) -> str:
    """Return the address at which containers reach a DNS server of the host, or "" if none (they lack IPv6)."""
    if is_on_loopback(server):
        return machines_resolver
    return "" if ":" in server else server
