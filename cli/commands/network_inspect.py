"""`pyswarm network inspect`: what the managers know of a network, and which containers of this node are on it."""

from collections.abc import Collection, Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.networks import connect_networks, is_in_a_cluster, no_such_network
from pyswarm.cli.client.node_networks import LiveContainer, live_containers
from pyswarm.cli.client.run import run
from pyswarm.cli.commands.shared import each_of, echo_each_failure, echo_objects, object_format_option
from pyswarm.cli.noun import Command
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.networks import PREDEFINED, Json, network_json
from pyswarm.proto.model.network_views import Endpoint, NetworkNews
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, HOST, NONE


@click.command(cls=Command, help="Print everything about networks, with this node's containers on them, as JSON.")
@object_format_option
@click.option("-v", "--verbose", is_flag=True, help="Also the services on it, with their tasks on all nodes")
@click.argument("names", metavar="NETWORK...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, format_: str, verbose: bool, names: Sequence[str]) -> None:
    found, failures = run(each_of(names, lambda name: described_network(settings, name, verbose=verbose)))
    echo_objects(found, format_)
    echo_each_failure(failures)


async def described_network(settings: Settings, name: str, *, verbose: bool = False) -> Json:
    """Return the network of this name, id or unique id prefix. Raises NotFound."""
    if name in BUILT_IN:
        return await _built_in(settings, name)
    if not is_in_a_cluster(settings):
        raise no_such_network(name)
    if name in PREDEFINED:
        return network_json(PREDEFINED[name], NetworkNews(), here=())
    async with connect_networks(settings, from_any_node=True) as client:
        network, view = await client.network(name, with_view=True)
    return network_json(network, view, here=await _own_containers(settings, view), verbose=verbose)


async def _own_containers(settings: Settings, view: NetworkNews) -> Collection[str]:
    """Return the ids of the containers of this node, or of the one that `--host` names."""
    if not settings.host:
        return {container.id for container in await live_containers(settings)}
    async with connect(settings) as client:
        number = (await client.node("self")).number
    return {endpoint.container_id for endpoint in view.endpoints if endpoint.node_number == number}


async def _built_in(settings: Settings, name: str) -> Json:
    containers = [] if settings.host else [c for c in await live_containers(settings) if _built_in_of(c) == name]
    if name == BRIDGE and containers:
        # Those on stored networks have an address as well.
        async with connect_networks(settings, from_any_node=True) as client:
            views = (await client.networks(with_views=True)).views
        elsewhere = {endpoint.container_id for view in views for endpoint in view.endpoints if endpoint.service_id}
        containers = [container for container in containers if container.id not in elsewhere]
    endpoints = tuple(Endpoint(c.address if name == BRIDGE else "", container_id=c.id, name=c.name) for c in containers)
    return network_json(PREDEFINED[name], NetworkNews(endpoints=endpoints), here={c.id for c in containers})


def _built_in_of(container: LiveContainer) -> str:
    """Return the built-in network that a container is on, unless it is on stored ones."""
    return HOST if container.is_on_host else BRIDGE if _is_linked(container.address) else NONE


def _is_linked(address: str) -> bool:
    return bool(address) and not address.startswith("127.")
