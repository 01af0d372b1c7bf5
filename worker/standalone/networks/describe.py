"""Describe the network links and ports of containers and tasks for clients (no I/O)."""

from msgspec.structs import replace

from pyswarm.common.docker_api.shown_ids import built_in_id
from pyswarm.common.values.network_address import derive_ipv6
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, NONE
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.spec import split_bound_protocol
from pyswarm.proto.model.standalone import AttachedNetwork, PortBinding, StandaloneContainer, StandaloneEndpoint
from pyswarm.worker.network.host.plan import hardware_address_of
from pyswarm.worker.network.networks import Networks
from pyswarm.worker.network.standalone.sandbox import Sandbox, SandboxAttachment
from pyswarm.worker.standalone.networks.ports import ANY


def on_network(
    id: str, network: NetworkSettings, address: str, *, hardware_address: str = "", aliases: tuple[str, ...] = ()
) -> AttachedNetwork:
    address6 = gateway6 = ""
    if network.subnet6:
        ip6 = derive_ipv6(address, subnet=network.subnet, subnet6=network.subnet6)
        gateway6 = derive_ipv6(network.gateway, subnet=network.subnet, subnet6=network.subnet6)
        address6 = f"{ip6}/{network.subnet6.partition('/')[2]}"
    cidr = f"{address}/{network.subnet.partition('/')[2]}"
    hardware_address = hardware_address or hardware_address_of(address)
    return AttachedNetwork(id, network.name, cidr, network.gateway, address6, gateway6, hardware_address, aliases)


def on_bridge(id: str, network: Networks) -> AttachedNetwork:
    if (endpoint := network.host.bridge_address_of(id)) is None:
        return AttachedNetwork(built_in_id(BRIDGE), BRIDGE)
    address, length, options = endpoint
    hardware_address = options.hardware_address or hardware_address_of(address)
    gateway = network.host.gateway
    return AttachedNetwork(
        built_in_id(BRIDGE), BRIDGE, f"{address}/{length}", gateway, hardware_address=hardware_address
    )


def tasks_of(network: Networks) -> list[StandaloneContainer]:
    """Return the links and ports of the tasks that have joined."""
    tasks, views, published = [], network.views.networks, network.host.published()
    for id, request in network.requests.items():
        links = tuple(
            on_network(network_id, views[network_id].settings, address)
            for network_id, address in network.addresses_of(id).items()
            if network_id in views
        )
        if not request.addresses:
            name = request.built_in or BRIDGE
            links = (on_bridge(id, network) if name == BRIDGE else AttachedNetwork(built_in_id(name), name), *links)
        open_ports = published.get(id, ()) if request.built_in != NONE else ()
        ports = tuple(_binding(*port) for port in open_ports)
        tasks.append(StandaloneContainer(id, links=links, ports=ports))
    return tasks


def _binding(bound_protocol: str, host_port: int, target_port: int) -> PortBinding:
    protocol, host_ip = split_bound_protocol(bound_protocol)
    return PortBinding(protocol, target_port, host_ip or ANY, host_port)


def link_of(
    id: str, endpoint: StandaloneEndpoint, local: Network | None, network: "Networks | None"
) -> AttachedNetwork:
    """Return a container's link on an endpoint's network. `local` is that network, if it is a local one."""
    text, aliases = endpoint.network, endpoint.aliases
    if network is not None and (sandbox := network.standalone.by_id.get(id)) is not None:
        if text == BRIDGE and network.is_usable.is_set():
            return on_bridge(id, network)
        for attachment in sandbox.attachments:
            if text.casefold() in (attachment.network_id, attachment.network.name.casefold()):
                return _on_attachment(attachment, aliases)
    network_id, name = (local.id, local.spec.name) if local is not None else ("", text)
    return AttachedNetwork(network_id, name, hardware_address=endpoint.hardware_address, aliases=aliases)


def _on_attachment(attachment: SandboxAttachment, aliases: tuple[str, ...]) -> AttachedNetwork:
    network, mac = attachment.network, attachment.hardware_address
    link = on_network(attachment.network_id, network, attachment.address, hardware_address=mac, aliases=aliases)
    if not network.subnet6:
        return link
    address6 = f"{attachment.ipv6_address}/{network.subnet6.partition('/')[2]}"
    return replace(link, address6=address6, gateway6=attachment.gateway6)


def networks_of(sandbox: Sandbox) -> list[tuple[str, str]]:
    """Return the id and name of each network that a container is on."""
    built_in = BRIDGE if sandbox.is_on_bridge else sandbox.network_mode
    attached = [(attachment.network_id, attachment.network.name) for attachment in sandbox.attachments]
    return [(built_in_id(built_in), built_in), *attached] if built_in in BUILT_IN else attached
