"""The sysctls in `/proc/sys/net` that make the host a router, in the calling thread's network namespace.

Nothing is reverted, since other software may have come to rely on it.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from pyswarm.proto.errors import FailedPrecondition

UDP_FLOW_SECONDS = 300
"""How long an idle UDP flow keeps its translation, as RFC 4787 recommends. Linux's default is 30 or 120 s.

Afterwards, a server that calls its client back would no longer come from the address that the client called.
"""

CONNTRACK_SYSCTLS = {
    "netfilter/nf_conntrack_tcp_timeout_established": 5 * 24 * 3600,
    "netfilter/nf_conntrack_tcp_timeout_close_wait": 3600,
    # Otherwise an out-of-window packet is not translated back, and its receiver resets the connection.
    "netfilter/nf_conntrack_tcp_be_liberal": 1,
    "netfilter/nf_conntrack_udp_timeout": UDP_FLOW_SECONDS,
    "netfilter/nf_conntrack_udp_timeout_stream": UDP_FLOW_SECONDS,
}
"""For every namespace that translates containers' connections: the overlay's, and those with a port map."""

_ROOT = Path("/proc/sys/net")
_RA_UNLESS_FORWARDING, _RA_ALWAYS = "1", "2"
"""Values of `accept_ra`."""


def has_ipv6(link: str = "") -> bool:
    """Whether the kernel supports IPv6, even if it is disabled on links. A `link` with a small MTU has none."""
    return (_ROOT / "ipv6/conf" / link).is_dir()


def is_ipv6_enabled() -> bool:
    """Whether the kernel supports IPv6, and the administrator has not disabled it on all links."""
    return has_ipv6() and (_ROOT / "ipv6/conf/all/disable_ipv6").read_text().strip() == "0"


def set_sysctls(values: Mapping[str, int]) -> list[str]:
    """Write the sysctls that differ, and return them as `sysctl` prints them. Keys are paths below `/proc/sys/net`.

    Raises FailedPrecondition for one that cannot be written, and FileNotFoundError for one that does not exist.
    """
    changed = []
    for key, value in values.items():
        path = f"{_ROOT}/{key}"
        with open(path, "rb", buffering=0) as file:
            if int(file.read()) == value:
                continue
        setting = f"net.{key.replace('/', '.')}={value}"
        try:
            Path(path).write_text(str(value))
        except FileNotFoundError:
            raise
        except OSError as error:
            raise FailedPrecondition(
                f"failed to set sysctl {setting}: {error.strerror}",
                remedy=f"Run `sysctl -w {setting}` on the node, and let pyswarmd write to /proc/sys/net.",
            ) from error
        changed.append(setting)
    return changed


def set_for_link(version: str, link: str, **values: int) -> list[str]:
    """Set the sysctls of one link, and return those that differed; `version` is "ipv4" or "ipv6"."""
    return set_sysctls({f"{version}/conf/{link}/{name}": value for name, value in values.items()})


def forward_ipv6() -> list[str]:
    """Enable IPv6 forwarding, while the machine remains a host on its links, including those that appear later.

    Only `all/forwarding` decides whether packets are forwarded, but writing it also switches each link to router mode.
    That deletes the default routes from router advertisements unless `accept_ra` is 2, and claims the subnet-router
    anycast address, which may be the real gateway's.
    """
    if not has_ipv6():
        raise FailedPrecondition(
            "this node's kernel has no IPv6",
            remedy="Boot without `ipv6.disable=1`, or keep networks with IPv6 off this node.",
        )
    links = _ROOT / "ipv6/conf"
    if (links / "all/forwarding").read_text().strip() != "0":
        return []
    host_links = []
    for link in links.iterdir():
        with suppress(FileNotFoundError):  # the link was deleted meanwhile
            if link.name != "all" and (link / "forwarding").read_text().strip() == "0":
                host_links.append(link)
                if (link / "accept_ra").read_text().strip() == _RA_UNLESS_FORWARDING:
                    (link / "accept_ra").write_text(_RA_ALWAYS)
    changed = set_sysctls({"ipv6/conf/all/forwarding": 1})
    for link in host_links:
        with suppress(FileNotFoundError):
            (link / "forwarding").write_text("0")
    return changed
