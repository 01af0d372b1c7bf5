"""Create, remove and prune networks. Each may be this node's or the cluster's."""

from collections.abc import Callable, Sequence
from contextlib import suppress

from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.local.runtime import report_event
from pyswarm.cli.client.networking.local_networks import connect_local_networks, found_here, made_here
from pyswarm.cli.client.networking.networks import connect_networks, is_in_a_cluster, no_such_network
from pyswarm.cli.records import NetworkList
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.network_lookup import local_or_cluster
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.networks import PREDEFINED
from pyswarm.common.docker_api.prune import prune_event, select_networks
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotAManager, NotFound
from pyswarm.proto.model.networks import BRIDGE, INGRESS, NetworkSpec
from pyswarm.proto.model.objects import Network


async def create_network(settings: Settings, spec: NetworkSpec, *, scope: str | None) -> tuple[Network, Sequence[str]]:
    """Return the network, and warnings about it."""
    if _is_local_scope(settings, spec, scope):
        async with connect_local_networks(settings) as worker:
            return await worker.create(spec)
    if (await found_here(settings, spec.name))[1]:
        raise AlreadyExists(f"network {spec.name} already exists on this node", remedy="Choose another name.")
    async with connect_networks(settings) as client:
        return await client.create(spec)


def _is_local_scope(settings: Settings, spec: NetworkSpec, scope: str | None) -> bool:
    if scope == "swarm" or spec.config_only:
        return False
    return spec.driver == BRIDGE or not (spec.driver or is_in_a_cluster(settings))


async def remove_network(settings: Settings, name: str) -> None:
    _check_removable(name)

    async def remove_from_cluster() -> None:
        if not is_in_a_cluster(settings):
            raise no_such_network(name)
        async with connect_networks(settings) as client:
            await client.remove(name)

    local, _ = await found_here(settings, name)
    match = await local_or_cluster(name, local, remove_from_cluster, not_found=(NotFound, NotAManager))
    if match is not None:
        async with connect_local_networks(settings) as worker:
            await worker.remove(match.id)


def _check_removable(name: str) -> None:
    if name in PREDEFINED:
        hint = "`pyswarm update --mesh-nodes` selects the nodes that take part in the routing mesh."
        remedy = hint if name == INGRESS else ""
        raise FailedPrecondition(f"{name} is a pre-defined network and cannot be removed", remedy=remedy)


async def remove_unused_networks(
    settings: Settings, filters: Filters, on_removed: Callable[[Sequence[str]], None]
) -> None:
    """Remove the matching unused local networks; on a manager, also the cluster's.

    `on_removed` receives their names at the end, also after a failure.
    """
    removed: list[str] = []

    def unused(listing: NetworkList) -> list[Network]:
        return select_networks(listing.networks, filters, used_ids=listing.used_ids, now=SYSTEM_CLOCK.now())

    try:
        for network in unused(await made_here(settings)):
            with suppress(NotFound, FailedPrecondition):  # it was removed or came into use in the meantime
                async with connect_local_networks(settings) as worker:
                    await worker.remove(network.id)
                removed.append(network.spec.name)
        if settings.is_remote or is_served(settings.paths.manager_socket):
            async with connect_networks(settings) as client:
                removed += await client.prune([network.id for network in unused(await client.networks())])
    finally:
        on_removed(removed)
    await report_event(settings, prune_event("network", 0))
