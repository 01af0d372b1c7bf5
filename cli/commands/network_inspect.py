"""`pyswarm network inspect`: what the managers know of a network, and which containers of this node are on it."""

import asyncio
from collections.abc import Collection, Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.networks import connect_networks, is_in_a_cluster, no_such_network
from pyswarm.cli.client.node_networks import addresses_of, live_containers
from pyswarm.cli.client.run import run
from pyswarm.cli.commands.shared import each_of, echo_each_failure, echo_objects, object_format_option, warn_of
from pyswarm.cli.noun import Command
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.networks import PREDEFINED, Json, membership_json, memberships_json, network_json
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.network_views import Endpoint, NetworkNews
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, HOST
from pyswarm.proto.model.objects import Network

MANAGERS_SECONDS = 3.0
_LOOPBACK = "127.0.0.1"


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
    containers = [] if settings.host else [c for c in await live_containers(settings) if c.built_in == name]
    endpoints = tuple(Endpoint(c.address if name == BRIDGE else "", container_id=c.id, name=c.name) for c in containers)
    return network_json(PREDEFINED[name], NetworkNews(endpoints=endpoints), here={c.id for c in containers})


async def with_its_networks(settings: Settings, described: Json) -> Json:
    """Return what `container inspect` has found, with the networks that the container has addresses on."""
    container = next((each for each in await live_containers(settings) if each.id == described["Id"]), None)
    found: Json = {}
    if container is not None:
        if container.built_in:
            address = container.address if container.built_in == BRIDGE else ""
            found[container.built_in] = membership_json(PREDEFINED[container.built_in], address)
        own = set() if container.built_in == HOST else (addresses_of(container.pid) or set()) - {_LOOPBACK}
        if own - {container.address if container.built_in else ""}:
            found |= memberships_json(await _stored_networks(settings), own)
    return {**described, "NetworkSettings": {**described["NetworkSettings"], "Networks": found}}


async def _stored_networks(settings: Settings) -> Sequence[Network]:
    """A container can be looked at while no manager answers: only the names of its networks are missing then."""
    try:
        async with asyncio.timeout(MANAGERS_SECONDS), connect_networks(settings, from_any_node=True) as client:
            return (await client.networks()).networks
    except (TimeoutError, SwarmError):
        warn_of(["no manager tells which networks there are, so the container's are left out"])
        return ()
