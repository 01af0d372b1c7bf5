"""The names, addresses and routes of a local network's bridge and of the links to it (no I/O).

The DNS server listens in the overlay namespace, which has one port on each bridge. Containers have a route and a
permanent neighbour entry for 127.0.0.11 that lead to this port, so it needs no address of the network.
"""

from hashlib import sha256
from ipaddress import ip_network
from pathlib import Path
from typing import Final, NamedTuple

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.worker.kernel.rtnetlink import LOCAL_TABLE, Neighbour, Route
from pyswarm.worker.network.host.ipam import GATEWAY6
from pyswarm.worker.network.host.plan import IPV4, IPV6, hardware_address_of
from pyswarm.worker.network.model.container_links import dns_route_metric
from pyswarm.worker.network.overlay.layout import BRIDGE_PORT_PREFIX
from pyswarm.worker.network.repair.link_state import ETHERNET_MTU, LinkState, prefix_route, subnet_state
from pyswarm.worker.network.standalone.sandbox import BridgeOptions, Sandbox, SandboxAttachment, default_route_of

PORT_GROUP: Final = 0x70737702
"""The device group of the ports that pyswarm created. Ports that an administrator has added are left alone."""

DNS_HARDWARE_ADDRESS: Final = "02:50:7f:00:00:0b"


class LocalNetwork(NamedTuple):
    id: str
    settings: NetworkSettings
    options: BridgeOptions

    @property
    def default_name(self) -> str:
        """The bridge's name as Docker forms it."""
        return f"br-{self.id[:12]}"

    @property
    def dns_port(self) -> str:
        return f"vethdns{self.id[:8]}"

    @property
    def dns_link(self) -> str:
        """The other end of `dns_port`, in the overlay namespace."""
        return BRIDGE_PORT_PREFIX + self.id[:11]

    @property
    def mtu(self) -> int:
        return self.settings.mtu or ETHERNET_MTU

    @property
    def hardware_address(self) -> str:
        return hardware_address_of(self.settings.gateway)


class BridgePort(NamedTuple):
    """A container's veth pair to a bridge. `default_gateways` are those of the default routes that use it."""

    container_id: str
    namespace: Path
    attachment: SandboxAttachment
    default_gateways: frozenset[str]

    @property
    def name(self) -> str:
        """The name of the host end."""
        return "veth" + sha256(f"{self.container_id} {self.attachment.network_id}".encode()).hexdigest()[:11]

    @property
    def network(self) -> LocalNetwork:
        return LocalNetwork(self.attachment.network_id, self.attachment.network, self.attachment.bridge)

    @property
    def hardware_address(self) -> str:
        return self.attachment.hardware_address or hardware_address_of(self.attachment.address)


def ports_of(sandbox: Sandbox, namespace: Path) -> list[BridgePort]:
    via, via6 = default_route_of(sandbox, IPV4), default_route_of(sandbox, IPV6)
    ports = []
    for attachment in sandbox.attachments:
        # On an internal network, a default route serves only the replies from published ports.
        has_routes = not attachment.network.is_internal or bool(sandbox.ports)
        candidates = ((via, attachment.network.gateway), (via6, attachment.gateway6))
        gateways = frozenset(gateway for chosen, gateway in candidates if chosen is attachment and has_routes)
        if attachment.is_node_local:
            ports.append(BridgePort(sandbox.id, namespace, attachment, gateways))
    return ports


def bridge_state(network: LocalNetwork) -> LinkState:
    """Return the bridge's state. It needs a link-local address at once, to resolve neighbours for forwarded packets."""
    settings = network.settings
    state = _subnet_state(settings, settings.gateway, network.options.gateway6_of(settings))
    link_local = ((GATEWAY6, 64),) if settings.subnet6 else ()
    return state._replace(
        minimum_mtu=network.mtu, hardware_address=network.hardware_address, addresses=state.addresses + link_local
    )


def container_state(port: BridgePort) -> LinkState:
    attachment = port.attachment
    state = _subnet_state(attachment.network, attachment.address, attachment.ipv6_address)
    metric = dns_route_metric(attachment.link)
    dns_route = Route(EMBEDDED_DNS_ADDRESS, 32, source=attachment.address, table=LOCAL_TABLE, metric=metric)
    return state._replace(
        minimum_mtu=port.network.mtu,
        hardware_address=port.hardware_address,
        neighbours=(Neighbour(0, EMBEDDED_DNS_ADDRESS, DNS_HARDWARE_ADDRESS),),
        routes=(*state.routes, dns_route, *map(default_route, sorted(port.default_gateways))),
    )


def dns_link_state(network: LocalNetwork) -> LinkState:
    """Return the state of `dns_link`. Its route is marked as the kernel's, because the overlay deletes all others."""
    subnet = ip_network(network.settings.subnet)
    route = prefix_route(str(subnet.network_address), subnet.prefixlen, "")
    return LinkState(network.mtu, DNS_HARDWARE_ADDRESS, routes=(route,))


def default_route(gateway: str) -> Route:
    return Route("::" if ":" in gateway else "0.0.0.0", 0, gateway=gateway)


def _subnet_state(settings: NetworkSettings, address: str, address6: str) -> LinkState:
    subnets = ((address, settings.subnet), (address6, settings.subnet6))
    return subnet_state(*((ip, int(subnet.partition("/")[2])) for ip, subnet in subnets if subnet))
