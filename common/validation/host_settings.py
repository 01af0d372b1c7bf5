"""Validate and parse a container's DNS settings, extra hosts, sysctls, ulimits and groups (pure).

The entry point for validation is specs.py. The parsers are here too, so that flags and stack files accept the same
syntax.
"""

import ipaddress
import re
from collections.abc import Iterable, Iterator
from typing import Final

from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.spec import HOST_GATEWAY, ContainerSpec, Ulimit

ULIMITS: Final = frozenset(
    """core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack""".split()  # noqa: SIM905
)
UNPRIVILEGED_ULIMITS: Final = ULIMITS - {"nice", "rtprio"}
"""Ulimits that operators may set. The other two could give a process priority over the node's daemons."""
_IPC_SYSCTLS: Final = frozenset(
    """kernel.msgmax kernel.msgmnb kernel.msgmni kernel.sem kernel.shmall kernel.shmmax kernel.shmmni
    kernel.shm_rmid_forced""".split()  # noqa: SIM905
)
_SYSCTL = re.compile(r"[a-z0-9_]+(?:[./][a-zA-Z0-9_-]++)+")
OOM_SCORE_MAX: Final = 1000
_NAME = re.compile(r"[A-Za-z0-9_](?:[A-Za-z0-9_.-]{0,252}[A-Za-z0-9_])?")


def host_settings_problems(spec: ContainerSpec) -> Iterator[Problem]:
    for server in spec.dns_servers:
        if not _is_address(server):
            yield Problem(f"DNS server {server!r} is not an IP address", "Give the IP address of a DNS server.")
    for domain in spec.dns_search:
        if domain != "." and not _NAME.fullmatch(domain):
            yield Problem(f"invalid search domain {domain!r}", "Use letters, digits, dashes and dots.")
    for option in spec.dns_options:
        if not option or any(c.isspace() or not c.isprintable() for c in option):
            yield Problem(f"invalid DNS option {option!r}", "See resolv.conf(5): ndots:2.")
    for host in spec.extra_hosts:
        name, _, address = host.partition(":")
        if not _NAME.fullmatch(name) or not (address == HOST_GATEWAY or _is_address(address)):
            yield Problem(f"invalid extra host {host!r}", f"Write NAME:ADDRESS, or NAME:{HOST_GATEWAY} for the node.")
    for key, value in spec.sysctls.items():
        if not is_namespaced_sysctl(key):
            yield Problem(
                f"sysctl {key!r} is not namespaced",
                "Use net.*, fs.mqueue.* or the kernel.* IPC settings; set other sysctls on the node.",
            )
        elif not value or not value.isprintable():
            yield Problem(f"sysctl {key} has an empty or invalid value", "Write NAME=VALUE.")
    yield from _ulimit_problems(spec.ulimits)
    if abs(spec.oom_score_adj) > OOM_SCORE_MAX:
        yield Problem(f"invalid OOM score adjustment {spec.oom_score_adj}", "Give a number from -1000 to 1000.")
    for group in spec.groups:
        if not group or not group.isprintable() or ":" in group:
            yield Problem(f"invalid group {group!r}", "Give its name or number.")


def _ulimit_problems(ulimits: Iterable[Ulimit]) -> Iterator[Problem]:
    names: set[str] = set()
    for limit in ulimits:
        if limit.name not in ULIMITS:
            yield Problem(f"unknown ulimit {limit.name!r}", f"Valid ulimits: {', '.join(sorted(ULIMITS))}.")
        if limit.name in names:
            yield Problem(f"ulimit {limit.name} is set twice", "Set each limit once.")
        names.add(limit.name)
        if min(limit.soft, limit.hard) < -1:
            yield Problem(f"ulimit {limit.name} is negative", "Give a number, or -1 for no limit.")
        elif limit.hard != -1 and (limit.soft == -1 or limit.soft > limit.hard):
            yield Problem(
                f"ulimit {limit.name}: the soft limit is above the hard limit",
                "Write SOFT:HARD, with SOFT at most HARD.",
            )


def is_namespaced_sysctl(key: str) -> bool:
    """Whether a setting belongs to the container's network or IPC namespace, not to the machine."""
    if _SYSCTL.fullmatch(key) is None or ".." in key or "/" in key:
        return False
    return key.startswith(("net.", "fs.mqueue.")) or key in _IPC_SYSCTLS


def parse_host(text: str) -> str:
    """Return `NAME:ADDRESS`, which may have been written as `NAME=ADDRESS`."""
    return text.replace("=", ":", 1)


def parse_ulimit(text: str) -> Ulimit:
    """Return the limit in `nofile=1024:2048`, or `nofile=1024` for both. Raises InvalidArgument."""
    name, _, values = text.partition("=")
    soft, colon, hard = values.partition(":")
    try:
        return Ulimit(name.strip().lower(), int(soft), int(hard if colon else soft))
    except ValueError as error:
        raise InvalidArgument(f"invalid ulimit {text!r}", remedy="Write NAME=SOFT[:HARD].") from error


def parse_sysctls(texts: Iterable[str]) -> dict[str, str]:
    """Return `net.core.somaxconn=1024` texts as a mapping. Raises InvalidArgument."""
    sysctls = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if not equals:
            raise InvalidArgument(f"sysctl {text!r} has no value", remedy="Write NAME=VALUE.")
        sysctls[key.strip()] = value.strip()
    return sysctls


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text.strip("[]"))
    except ValueError:
        return False
    return True
