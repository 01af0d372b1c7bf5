"""The overlay namespace itself: its doors, its settings, its loopback's addresses, and the link that leads nowhere.

Methods block, and are called by one thread, which is in the machine's namespace.
"""

from collections.abc import Iterable, Mapping
from pathlib import Path

from pyswarm.proto.log import get_logger
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.worker.network import namespaces, rtnetlink
from pyswarm.worker.network.overlay.layout import VOID, host_length, with_twin
from pyswarm.worker.network.rtnetlink import EXISTS, GONE, LOOPBACK_INDEX, Door, Retired, Route

log = get_logger(__name__)

_SETTINGS = Path("/proc/sys/net")

_OF_IPV4 = {
    "ipv4/ip_forward": 1,
    # A link is held to the greater of its own value and that of all, which begins as the machine's.
    "ipv4/conf/all/rp_filter": 0,
    "ipv4/conf/default/rp_filter": 1,
    "ipv4/conf/all/accept_local": 0,
    "ipv4/conf/default/accept_local": 0,
    # The name server's address is one of the loopback. Of all else for those or from them, no rule lets any through.
    "ipv4/conf/all/route_localnet": 1,
    "ipv4/conf/all/send_redirects": 0,
    "ipv4/conf/default/send_redirects": 0,
    # The link that leads nowhere has no carrier.
    "ipv4/conf/all/ignore_routes_with_linkdown": 0,
    "ipv4/conf/default/ignore_routes_with_linkdown": 0,
    # Each packet for an address that nobody has is answered, not one a second.
    "ipv4/icmp_ratelimit": 0,
}
_OF_IPV6 = {
    "ipv6/conf/all/disable_ipv6": 0,
    "ipv6/conf/all/forwarding": 1,
    # Links get no address of their own, so they send neither questions nor redirects.
    "ipv6/conf/default/addr_gen_mode": 1,
    "ipv6/conf/all/ignore_routes_with_linkdown": 0,
    "ipv6/conf/default/ignore_routes_with_linkdown": 0,
    "ipv6/icmp/ratelimit": 0,
}
_OF_TRACKING = {
    "netfilter/nf_conntrack_tcp_timeout_established": 5 * 24 * 3600,
    "netfilter/nf_conntrack_tcp_timeout_close_wait": 3600,
    # Else a packet outside of the window is not translated back, and its receiver resets the connection.
    "netfilter/nf_conntrack_tcp_be_liberal": 1,
}

TRACKED_LEAST = 262_144
"""Connections that the machine is to have room for."""

_VOID_ADDRESS = "02:50:ff:ff:ff:ff"
_VOID_MTU = 65_535
"""A packet that is too large for a link never comes to the rule that refuses it."""


class Space:
    """The namespace pinned at `path`, which is made unless it is there."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.door = namespaces.furnish(path, Door)
        self.retired = Retired(self.door)
        self.namespace = namespaces.Held(path)
        self.has_ipv6 = self.namespace.run((_SETTINGS / "ipv6").exists)

    def converge(self, networks: Iterable[NetworkSettings]) -> list[Route]:
        """Set up all of it but routes, and return those that it needs. Rules come first: they bring the tracking."""
        if not namespaces.is_pinned(self.path):
            self.namespace.pin(self.path)
        self._set(_OF_IPV4 | _OF_TRACKING | (_OF_IPV6 if self.has_ipv6 else {}))
        _make_room_for_connections()
        self.door.ask([rtnetlink.link_up(LOOPBACK_INDEX), rtnetlink.new_bridge(VOID, _VOID_ADDRESS)], accept=EXISTS)
        void = self.door.existing_link(VOID)
        if not void.is_up or void.mtu != _VOID_MTU:
            self.door.ask([rtnetlink.set_link(VOID, up=True, mtu=_VOID_MTU)])
        own = (each for each in self.door.addresses() if each.link == LOOPBACK_INDEX)
        had = {each.address for each in own if each.prefix_length == host_length(each.address)} - {"::1"}
        wanted = {address for network in networks for address in with_twin(network.gateway, network)}
        self._change_addresses(had - wanted, wanted - had)
        return [Route(anywhere, 0, void.ifindex) for anywhere in (("0.0.0.0", "::") if self.has_ipv6 else ("0.0.0.0",))]

    def follow(self, gone: Iterable[NetworkSettings], come: Iterable[NetworkSettings]) -> None:
        """Give up the gateways of networks that went, and take those of new ones."""
        had, wanted = ({each for one in some for each in with_twin(one.gateway, one)} for some in (gone, come))
        self._change_addresses(had - wanted, wanted - had)

    def can_have(self, address: str) -> bool:
        """Whether the kernel knows an address's family: a machine may have been started without IPv6."""
        return self.has_ipv6 or ":" not in address

    def trust(self, tunnel: str) -> None:
        """Have a tunnel take packets from any address, also the gateway's, which other nodes' refusals come from."""
        self._set({f"ipv4/conf/{tunnel}/rp_filter": 0, f"ipv4/conf/{tunnel}/accept_local": 1})

    def remove(self) -> None:
        """Remove the links first: the namespace itself lives for as long as anybody has a socket in it."""
        self.retired.sweep()
        links = [link.name for link in self.door.links() if link.ifindex != LOOPBACK_INDEX and link.kind]
        self.door.ask([rtnetlink.del_link(name) for name in links], accept=GONE)
        namespaces.remove(self.path)

    def close(self) -> None:
        self.door.close()
        self.namespace.close()

    def _change_addresses(self, gone: set[str], come: set[str]) -> None:
        self.door.ask([rtnetlink.del_address(LOOPBACK_INDEX, a, host_length(a)) for a in sorted(gone)], accept=GONE)
        new = [
            rtnetlink.new_address(LOOPBACK_INDEX, a, host_length(a), has_route=False)
            for a in sorted(come)
            if self.can_have(a)
        ]
        self.door.ask(new, accept=EXISTS)

    def _set(self, settings: Mapping[str, int]) -> None:
        def write() -> None:
            for name, value in settings.items():
                if int((_SETTINGS / name).read_text()) != value:
                    (_SETTINGS / name).write_text(str(value))

        self.namespace.run(write)


def _make_room_for_connections() -> None:
    limit = _SETTINGS / "netfilter/nf_conntrack_max"
    if 0 < (most := int(limit.read_text())) < TRACKED_LEAST:
        try:
            limit.write_text(str(TRACKED_LEAST))
        except OSError as error:
            # Only the machine's first namespace may: a node in a container has to do with what there is.
            log.debug("the limit of tracked connections stays as it is", most=most, reason=str(error))
