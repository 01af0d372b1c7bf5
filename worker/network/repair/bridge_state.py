"""What the default bridge and those of local networks share: the bridge as a gateway, and containers' ports on it."""

from typing import NamedTuple

from pyswarm.worker.kernel import rtnetlink, sysctls
from pyswarm.worker.kernel.rtnetlink import LOCAL_TABLE, NOT_FOUND, Link, Request, RtnetlinkSocket
from pyswarm.worker.network.repair.link_state import LinkState, restore_link


class PortState(NamedTuple):
    """The host end of a container's veth pair. A `group` of 0 leaves its device group unchanged."""

    bridge_name: str
    bridge_index: int
    minimum_mtu: int
    is_isolated: bool = False
    group: int = 0

    def requests(self, name: str) -> list[Request]:
        """Return the requests that make a link this port, and set it up last.

        With Docker's br_netfilter, the bridge itself applies the packet filter's rules. Hairpin mode lets it send a
        container's packet for its own published port back to that container.
        """
        return [
            rtnetlink.set_link(name, group=self.group, master=self.bridge_index),
            rtnetlink.port_hairpin(name),
            rtnetlink.port_isolated(name, is_isolated=self.is_isolated),
            rtnetlink.set_link(name, up=True),
        ]


def restore_port(rtnl: RtnetlinkSocket, link: Link, state: PortState) -> list[str]:
    """Restore the host end of a container's veth pair; return what differed."""
    is_port, mtu = link.master == state.bridge_index, max(link.mtu, state.minimum_mtu)
    checks = {
        f"master {state.bridge_name}": is_port,
        "up": link.is_up,
        f"mtu {mtu}": link.mtu == mtu,
        "hairpin on": link.has_hairpin or not is_port,
        f"isolated {'on' if state.is_isolated else 'off'}": link.is_isolated == state.is_isolated or not is_port,
    }
    if restored := [f"{link.name} {setting}" for setting, is_correct in checks.items() if not is_correct]:
        rtnl.execute([rtnetlink.set_link(link.name, mtu=mtu), *state.requests(link.name)], accept=NOT_FOUND)
    return restored


def restore_bridge(rtnl: RtnetlinkSocket, name: str, state: LinkState) -> list[str]:
    """Make an existing bridge the gateway at the addresses of `state`; return what differed.

    The calling thread is in the namespace of `rtnl`. Raises FailedPrecondition for IPv6 on a kernel without it.
    """
    ipv4_addresses = {address for address, _ in state.without_ipv6().addresses}
    # route_localnet lets the host reach published ports at 127.0.0.1.
    restored = sysctls.set_for_link("ipv4", name, forwarding=1, route_localnet=1)
    if len(ipv4_addresses) < len(state.addresses):
        # The MTU comes first: below 1280 a link has no IPv6 sysctls.
        restored += restore_link(rtnl, name, state._replace(addresses=(), routes=()))
        restored += sysctls.forward_ipv6() + sysctls.set_for_link("ipv6", name, accept_ra=0, disable_ipv6=0)
    # Restore addresses first: the kernel appends their routes, whereas an explicitly restored route would replace
    # another link's route to the same subnet.
    restored += restore_link(rtnl, name, state._replace(routes=()))
    restored += restore_link(rtnl, name, state)
    index = rtnl.existing_state(name).ifindex
    missing = sorted(ipv4_addresses - {route.destination for route in rtnl.routes(LOCAL_TABLE, link=index)})
    rtnl.execute([rtnetlink.put_route(rtnetlink.local_route(address, 32, index)) for address in missing])
    return restored + [f"{name} local route {address}" for address in missing]
