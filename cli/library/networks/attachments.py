"""Connect a container on this node to a network, and disconnect it."""

from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address

from pyswarm.cli.client.local.local_only import require_inside_node
from pyswarm.cli.client.networking.local_networks import connect_local_networks, found_here, own_id_of
from pyswarm.cli.client.networking.networks import connect_networks
from pyswarm.cli.client.networking.node_networks import LiveContainer, live_containers, until_link
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.networks import PREDEFINED
from pyswarm.common.rules.names.reference_resolution import named_candidate, resolve
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, Unavailable
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import StandaloneEndpoint


async def connect_container(settings: Settings, container: str, endpoint: StandaloneEndpoint) -> None:
    name, ipv4, ipv6 = endpoint.network, endpoint.address, endpoint.address6
    if id := await own_id_of(settings, container):
        async with connect_local_networks(settings) as worker:
            await worker.connect(id, endpoint)
        return
    await _check_attachable_for_task(settings, name, container)
    if endpoint.links:
        raise InvalidArgument(
            "--link is not supported for a task's container", remedy="Use --alias on the other container."
        )
    if endpoint.link_local_addresses or endpoint.options:
        raise InvalidArgument(
            "--link-local-ip and --driver-opt are not supported for a task's container",
            remedy="Use the service's --sysctl to set kernel options.",
        )
    live = await _find_running(settings, container)
    async with connect_networks(settings, from_any_node=True) as client:
        network, _ = await client.network(name)
        address = _ipv4_for_ipv6(network, ipv4, ipv6) if ipv6 else ipv4
        attachment = await client.connect(network.id, live.id, aliases=endpoint.aliases, address=address)
    await until_link(live, attachment.address, is_there=True)


async def disconnect_container(settings: Settings, name: str, container: str, *, force: bool) -> None:
    if id := await own_id_of(settings, container):
        async with connect_local_networks(settings) as worker:
            await worker.disconnect(id, name)
        return
    await _check_attachable_for_task(settings, name, container)
    live: LiveContainer | None = None
    try:
        live = await _find_running(settings, container)
    except (NotFound, FailedPrecondition):
        if not force:
            raise
    async with connect_networks(settings, from_any_node=True) as client:
        network, view = await client.network(name, with_view=True)
        reference = container if live is None else live.id
        endpoints = {entry.container_id: entry for entry in view.endpoints}
        match = resolve(reference, [named_candidate(id, entry.name) for id, entry in endpoints.items()])
        endpoint = endpoints[match.id] if match else None
        await client.disconnect(network.id, reference if endpoint is None else endpoint.container_id)
    if live is not None and endpoint is not None:
        await until_link(live, endpoint.address, is_there=False)


async def _check_attachable_for_task(settings: Settings, name: str, container: str) -> None:
    if name in PREDEFINED or (await found_here(settings, name))[1]:
        with suppress(Unavailable):  # the network is invalid either way
            await _find_running(settings, container)  # an unknown container name is the likelier mistake
        raise FailedPrecondition(
            f"network {name} is not manually attachable",
            remedy=(
                "A task's container needs an attachable cluster network: `pyswarm network create --attachable NAME`."
            ),
        )
    if settings.is_lab_host:
        with suppress(FailedPrecondition):  # an unknown container name is the likelier mistake
            await _find_running(settings, container)
        require_inside_node(settings, "changing the networks of a task's container")


async def _find_running(settings: Settings, name: str) -> LiveContainer:
    """Return the container with this name, id or unique id prefix. Raises NotFound, FailedPrecondition."""
    async with connect_containers(settings) as client:
        container_id = await client.find(name)
    live = next((item for item in await live_containers(settings) if item.id == container_id), None)
    if live is None:
        raise FailedPrecondition(
            f"container {name} is not running", remedy="Run `pyswarm ps` to list running containers."
        )
    return live


def _ipv4_for_ipv6(network: Network, address: str, ipv6: str) -> str:
    """Return the IPv4 address that goes with an IPv6 address; it must be `address`, if that is given."""
    if len(network.subnets) < 2:
        raise InvalidArgument(f"--ip6 {ipv6}: network {network.spec.name} has no IPv6", remedy="Use --ip.")
    subnet, subnet6 = IPv4Network(network.subnets[0].subnet), IPv6Network(network.subnets[1].subnet)
    offset = int(ip_address(ipv6)) - int(subnet6.network_address)
    if not 0 <= offset < subnet.num_addresses or address not in ("", str(subnet[offset])):
        raise InvalidArgument(
            f"--ip6 {ipv6} does not match {address or f'an address of {subnet}'}",
            remedy=f"It must have the same offset in {subnet6} as the IPv4 address has in {subnet}. Use only --ip.",
        )
    return str(subnet[offset])
