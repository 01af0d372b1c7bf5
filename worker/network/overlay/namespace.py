"""The overlay namespace itself: its netlink socket, sysctls, loopback addresses, and the default route's dummy link.

Methods block, and are called by one thread, which is in the host's namespace.
"""

import errno
import socket
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.rtnetlink import (
    EXISTS,
    LOCAL_TABLE,
    LOOPBACK_INDEX,
    MAIN_TABLE,
    NOT_FOUND,
    RetiredLinks,
    Route,
    RtnetlinkSocket,
    Rule,
)
from pyswarm.worker.kernel.sysctls import CONNTRACK_SYSCTLS, set_sysctls
from pyswarm.worker.network.overlay.layout import SINK_LINK, host_length, with_ipv6
from pyswarm.worker.network.repair.link_state import LinkState, restore_link

log = get_logger(__name__)

_SYSCTL_ROOT = Path("/proc/sys/net")

_IPV4_SYSCTLS = {
    "ipv4/ip_forward": 1,
    "ipv4/conf/default/forwarding": 1,
    # A link uses the greater of its own value and that of `all`, which is inherited from the host.
    "ipv4/conf/all/rp_filter": 0,
    "ipv4/conf/default/rp_filter": 1,
    "ipv4/conf/all/accept_local": 0,
    "ipv4/conf/default/accept_local": 0,
    # The DNS server has a loopback address. The rules accept no other packets to or from loopback addresses.
    "ipv4/conf/all/route_localnet": 1,
    "ipv4/conf/all/send_redirects": 0,
    "ipv4/conf/default/send_redirects": 0,
    # The sink link has no carrier.
    "ipv4/conf/all/ignore_routes_with_linkdown": 0,
    "ipv4/conf/default/ignore_routes_with_linkdown": 0,
    # The kernel does not forward a packet that it has matched to a socket, as to one of stale_flows.py.
    "ipv4/tcp_early_demux": 0,
    # Answer every packet for an unassigned address, not one per second.
    "ipv4/icmp_ratelimit": 0,
}
_IPV6_SYSCTLS = {
    "ipv6/conf/all/disable_ipv6": 0,
    "ipv6/conf/default/disable_ipv6": 0,
    "ipv6/conf/all/forwarding": 1,
    # Links get no link-local address, so they send neither solicitations nor redirects.
    "ipv6/conf/default/addr_gen_mode": 1,
    "ipv6/conf/all/ignore_routes_with_linkdown": 0,
    "ipv6/conf/default/ignore_routes_with_linkdown": 0,
    "ipv6/icmp/ratelimit": 0,
}

CONNTRACK_MAX_MIN = 262_144
"""The minimum number of connections that the host must be able to track."""

_DEFAULT_RULES = {0: LOCAL_TABLE, 32766: MAIN_TABLE}
"""The table of each routing rule that a new namespace has, by priority."""

_SINK_ADDRESS = "02:50:ff:ff:ff:ff"
_SINK_MTU = 65_535
"""The maximum, because a packet that is too large for a link never reaches the rule that rejects it."""


class OverlayNamespace:
    """The namespace pinned at `path`, which is created if it is missing."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.rtnl = namespaces.create_and_run(path, RtnetlinkSocket)
        self.retired = RetiredLinks(self.rtnl)
        self.namespace = namespaces.NamespaceHandle(path)
        self.has_ipv6 = self.namespace.run((_SYSCTL_ROOT / "ipv6").exists)
        self.changes: list[str] = []
        """What the current comparison of links and routes has changed, for the log."""

    def converge(self, networks: Iterable[NetworkSettings]) -> list[Route]:
        """Set up everything except routes, and return the routes to add. The rules must have enabled conntrack."""
        if not namespaces.is_pinned(self.path):
            self.namespace.pin(self.path)
            self.changes.append(f"bind mount {self.path}")
        self.changes += self.restore_sysctls()
        # The DNS server listens on 127.0.0.11.
        self.changes += restore_link(self.rtnl, "lo", LinkState(addresses=(("127.0.0.1", 8),)))
        self._restore_routing_rules()
        self.rtnl.execute([rtnetlink.new_bridge(SINK_LINK, _SINK_ADDRESS)], accept=EXISTS)
        sink = self.rtnl.existing_link(SINK_LINK)
        if not sink.is_up or sink.mtu != _SINK_MTU:
            self.rtnl.execute([rtnetlink.set_link(SINK_LINK, up=True, mtu=_SINK_MTU)])
            self.changes.append(f"link {SINK_LINK}")
        on_loopback = (entry for entry in self.rtnl.addresses() if entry.link == LOOPBACK_INDEX)
        previous = {entry.address for entry in on_loopback if entry.prefix_length == host_length(entry.address)} - {
            "::1"
        }
        desired = {address for network in networks for address in with_ipv6(network.gateway, network)}
        self._change_addresses(previous - desired, desired - previous)
        self.changes += [
            f"lo address {address}" for address in sorted(previous ^ desired) if self.supports_family_of(address)
        ]
        self._restore_local_routes(address for address in desired if ":" not in address)
        return [Route(ip, 0, sink.ifindex) for ip in (("0.0.0.0", "::") if self.has_ipv6 else ("0.0.0.0",))]

    def restore_sysctls(self) -> list[str]:
        """Set the namespace-wide sysctls, and return those that differed. Most have no change notifications."""
        values = _IPV4_SYSCTLS | CONNTRACK_SYSCTLS | (_IPV6_SYSCTLS if self.has_ipv6 else {})
        return self.namespace.run(lambda: set_sysctls(values)) + _raise_conntrack_limit()

    def set_link_sysctls(self, link: str, *, has_ipv6: bool, **ipv4: int) -> None:
        """Enable forwarding on a link, and set its other IPv4 sysctls. Does nothing if the link was deleted."""
        values = {f"ipv4/conf/{link}/{name}": value for name, value in {"forwarding": 1, **ipv4}.items()}
        with suppress(FileNotFoundError):
            values |= {f"ipv6/conf/{link}/disable_ipv6": 0} if has_ipv6 else {}
            self.changes += self.namespace.run(lambda: set_sysctls(values))

    def follow(self, removed: Iterable[NetworkSettings], added: Iterable[NetworkSettings]) -> None:
        """Remove the gateway addresses of removed networks, and add those of new ones."""
        previous, desired = ({ip for net in nets for ip in with_ipv6(net.gateway, net)} for nets in (removed, added))
        self._change_addresses(previous - desired, desired - previous)

    def supports_family_of(self, address: str) -> bool:
        """Whether the kernel supports an address's family: a machine may have booted without IPv6."""
        return self.has_ipv6 or ":" not in address

    def accept_any_source(self, tunnel: str) -> None:
        """Let a tunnel accept any source address, including the gateway's, which other nodes' rejections come from."""
        self.set_link_sysctls(tunnel, has_ipv6=self.has_ipv6, rp_filter=0, accept_local=1)

    def remove(self) -> None:
        """Remove the links first: the namespace itself lives as long as any process has a socket in it."""
        self.retired.sweep()
        links = [link.name for link in self.rtnl.links() if link.ifindex != LOOPBACK_INDEX and link.kind]
        self.rtnl.execute([rtnetlink.del_link(name) for name in links], accept=NOT_FOUND)
        namespaces.remove(self.path)

    def close(self) -> None:
        self.rtnl.close()
        self.namespace.close()

    def _change_addresses(self, removed: set[str], added: set[str]) -> None:
        self.rtnl.execute(
            [rtnetlink.del_address(LOOPBACK_INDEX, a, host_length(a)) for a in sorted(removed)], accept=NOT_FOUND
        )
        new = [
            rtnetlink.new_address(LOOPBACK_INDEX, a, host_length(a), has_route=False)
            for a in sorted(added)
            if self.supports_family_of(a)
        ]
        self.rtnl.execute(new, accept=EXISTS)

    def _restore_routing_rules(self) -> None:
        for family in (socket.AF_INET, socket.AF_INET6) if self.has_ipv6 else (socket.AF_INET,):
            try:
                existing = self.rtnl.rules(family)
            except OSError as error:
                if error.errno not in (errno.EOPNOTSUPP, errno.EAFNOSUPPORT):
                    raise
                continue  # a kernel without policy routing has no rules to lose
            desired = (Rule(family, priority, table) for priority, table in _DEFAULT_RULES.items())
            missing = [rule for rule in desired if rule not in existing]
            self.rtnl.execute(list(map(rtnetlink.new_rule, missing)), accept=EXISTS)
            self.changes += [f"routing rule {rule.priority}" for rule in missing]

    def _restore_local_routes(self, gateways: Iterable[str]) -> None:
        existing = {route[:2] for route in self.rtnl.routes(LOCAL_TABLE, link=LOOPBACK_INDEX)}
        missing = sorted({("127.0.0.0", 8), *((gateway, 32) for gateway in gateways)} - existing)
        self.rtnl.execute([rtnetlink.put_route(rtnetlink.local_route(*prefix, LOOPBACK_INDEX)) for prefix in missing])
        self.changes += [f"local route {address}/{length}" for address, length in missing]


def _raise_conntrack_limit() -> list[str]:
    limit = _SYSCTL_ROOT / "netfilter/nf_conntrack_max"
    if 0 < (current := int(limit.read_text())) < CONNTRACK_MAX_MIN:
        try:
            limit.write_text(str(CONNTRACK_MAX_MIN))
        except OSError as error:
            # Only the initial namespace may set this, so a node in a container keeps the host's value.
            log.debug("failed to raise nf_conntrack_max", current=current, reason=str(error))
        else:
            return [f"net.netfilter.nf_conntrack_max={CONNTRACK_MAX_MIN}"]
    return []
