"""Describe a network with this node's containers on it, or the networks of a container, in Docker's JSON."""

import asyncio
from collections.abc import Collection, Sequence

from pyswarm.cli import notices
from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.local_only import reaches_node
from pyswarm.cli.client.networking.local_networks import connect_local_networks, found_here
from pyswarm.cli.client.networking.networks import connect_networks, is_in_a_cluster, no_such_network
from pyswarm.cli.client.networking.node_networks import LiveContainer, addresses_of, live_containers
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.networks import Json, membership_json, memberships_json
from pyswarm.common.clients.network_lookup import local_or_cluster
from pyswarm.common.docker_api.networks import PREDEFINED, containers_in_view, containers_on, network_json
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.network_views import Endpoint, NetworkViewUpdate
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, HOST
from pyswarm.proto.model.objects import Network

MANAGER_TIMEOUT_SECONDS = 3.0

_LOOPBACK = "127.0.0.1"


async def inspect_network(settings: Settings, name: str, *, verbose: bool = False) -> Json:
    """Return the network with this name, id or unique id prefix. Raises NotFound."""
    local, _ = await found_here(settings, name)
    if local is None and name in BUILT_IN:
        return await _built_in(settings, name)
    match = await local_or_cluster(name, local, lambda: _cluster_network(settings, name, verbose=verbose))
    return await _local_network(settings, match) if isinstance(match, Network) else match


async def _local_network(settings: Settings, local: Network) -> Json:
    async with connect_local_networks(settings) as worker:
        records = await worker.records()
    live = {container.id: container.name for container in await live_containers(settings)}
    details = network_json(local, NetworkViewUpdate(), containers_on(local, records, live))
    return details | {"Id": local.spec.name} if local.spec.name in BUILT_IN else details


async def _cluster_network(settings: Settings, name: str, *, verbose: bool) -> Json:
    if not is_in_a_cluster(settings):
        raise no_such_network(name)
    if name in PREDEFINED:
        return network_json(PREDEFINED[name], NetworkViewUpdate(), {})
    async with connect_networks(settings, from_any_node=True) as client:
        network, view = await client.network(name, with_view=True)
    return network_json(
        network, view, containers_in_view(network, view, await _local_container_ids(settings, view)), verbose=verbose
    )


async def _local_container_ids(settings: Settings, view: NetworkViewUpdate) -> Collection[str]:
    """Return the ids of the containers of this node, or of the remote manager."""
    if reaches_node(settings):
        return {container.id for container in await live_containers(settings)}
    async with connect(settings) as client:
        number = (await client.node("self")).number
    return {endpoint.container_id for endpoint in view.endpoints if endpoint.node_number == number}


async def _built_in(settings: Settings, name: str) -> Json:
    live = await live_containers(settings) if reaches_node(settings) else ()
    containers = [container for container in live if container.built_in == name]
    endpoints = tuple(Endpoint(c.address if name == BRIDGE else "", container_id=c.id, name=c.name) for c in containers)
    network, view = PREDEFINED[name], NetworkViewUpdate(endpoints=endpoints)
    return network_json(network, view, containers_in_view(network, view, {c.id for c in containers}))


async def with_container_networks(settings: Settings, details: Json) -> Json:
    """Add the networks on which the container has addresses to the result of `container inspect`."""
    if is_standalone_id(details["Id"]):
        return details
    container = next((c for c in await live_containers(settings) if c.id == details["Id"]), None)
    networks: Json = {}
    if container is not None:
        if container.built_in:
            address = container.address if container.built_in == BRIDGE else ""
            networks[container.built_in] = membership_json(PREDEFINED[container.built_in], address)
        addresses = set() if container.built_in == HOST else _addresses(settings, container)
        if addresses - {container.address if container.built_in else ""}:
            networks |= memberships_json(await _stored_networks(settings), addresses)
    return {**details, "NetworkSettings": {**details["NetworkSettings"], "Networks": networks}}


def _addresses(settings: Settings, container: LiveContainer) -> set[str]:
    if not settings.is_lab_host:
        return (addresses_of(container.pid) or set()) - {_LOOPBACK}
    # The pid belongs to the host's namespace, so only the address of the container's hostname is known here.
    return {container.address} if container.address else set()


async def _stored_networks(settings: Settings) -> Sequence[Network]:
    """Return the cluster's networks, or none if no manager responds: `container inspect` must still work then."""
    try:
        async with asyncio.timeout(MANAGER_TIMEOUT_SECONDS), connect_networks(settings, from_any_node=True) as client:
            return (await client.networks()).networks
    except (TimeoutError, SwarmError):
        notices.warn("no manager responded, so the container's cluster networks are left out")
        return ()
