"""Look up networks: local ones from this node's worker, cluster ones from the managers.

A worker node calls the managers with its own certificate. While no manager responds, the cluster's networks are left
out, so that standalone containers remain usable.
"""

import asyncio
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from pyswarm.common.clients.network_lookup import local_or_cluster
from pyswarm.common.docker_api.networks import PREDEFINED
from pyswarm.common.docker_api.shown_ids import built_in_id
from pyswarm.common.log import get_logger
from pyswarm.engine.node import Node
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError, Unavailable
from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.proto.model.networks import BUILT_IN, INGRESS
from pyswarm.proto.model.objects import Network
from pyswarm.proto.v1 import local_pb2
from pyswarm.proto.v1 import networks_pb2 as pb
from pyswarm.proto.v1.networks_pb2_grpc import NetworksStub

log = get_logger(__name__)

CALL_TIMEOUT_SECONDS = 15.0
BEST_EFFORT_SECONDS = 3.0
"""Timeout for calls whose result can be left out of the response."""


async def call_managers(node: Node, method: str, request: object, *, seconds: float = CALL_TIMEOUT_SECONDS) -> Any:
    """Call a method of the managers' Networks service. Raises Unavailable, or NotAManager outside a cluster."""
    managers = await node.managers()
    try:
        # A worker may try several managers, so it needs an overall deadline too.
        async with asyncio.timeout(seconds if managers.is_from_worker else None):
            return await managers.call(lambda channel: getattr(NetworksStub(channel), method)(request, timeout=seconds))
    except TimeoutError as error:
        raise Unavailable(
            "no manager answers", remedy="`pyswarm info` shows whether this node can reach a manager."
        ) from error


async def local_networks(node: Node, *names: str) -> tuple[list[Network], set[str]]:
    """Return this node's networks, or only the named ones, and the ids of those in use.

    Viewers and operators see only the built-in ones, which every node has.
    """
    if not node.has_local_access:
        built_in = [name for name in names or BUILT_IN if name in BUILT_IN]
        return [replace(PREDEFINED[name], id=built_in_id(name)) for name in built_in], set()
    response = await node.local_networks.ListLocalNetworks(local_pb2.ListLocalNetworksRequest(networks=names))
    return [from_message(net, Network) for net in response.networks], set(response.used_ids)


async def cluster_networks(node: Node, *, required: bool = False) -> tuple[list[Network], set[str]]:
    """Like `local_networks`, for the cluster's networks; none outside a cluster."""
    response = await _list_from_managers(node, pb.ListNetworksRequest(), required=required)
    if response is None:
        return [], set()
    return [PREDEFINED[INGRESS], *(from_message(net, Network) for net in response.networks)], set(response.used_ids)


async def find_network(
    node: Node, text: str, *, scope: str = "", with_view: bool = False
) -> tuple[Network, NetworkViewUpdate]:
    """Return the network with this name, id or unique id prefix. Raises NotFound."""
    local: list[Network] = []
    with suppress(NotFound):
        # Services can use the built-in networks, so clients also look for those with swarm scope.
        local, _ = await local_networks(node, text) if scope in ("", "local") or text in BUILT_IN else ([], set())
    match = await local_or_cluster(
        text, local[0] if local else None, lambda: _find_in_cluster(node, text, scope=scope, with_view=with_view)
    )
    return (match, NetworkViewUpdate()) if isinstance(match, Network) else match


async def _find_in_cluster(node: Node, text: str, *, scope: str, with_view: bool) -> tuple[Network, NetworkViewUpdate]:
    if text == INGRESS and node.record() is not None:
        return PREDEFINED[INGRESS], NetworkViewUpdate()
    with suppress(NotFound):
        rpc_request = pb.ListNetworksRequest(ids=[text], with_views=with_view)
        if response := await _list_from_managers(node, rpc_request, required=scope == "swarm"):
            network = from_message(response.networks[0], Network)
            if scope != "local" or network.spec.config_only:
                return network, from_message(response.views[0], NetworkViewUpdate) if with_view else NetworkViewUpdate()
    raise NotFound(f"network {text} not found", remedy="")


async def _list_from_managers(node: Node, request: pb.ListNetworksRequest, *, required: bool) -> Any:
    if node.record() is None:
        return None
    required = required or not node.has_local_access
    seconds = CALL_TIMEOUT_SECONDS if required else BEST_EFFORT_SECONDS
    try:
        return await call_managers(node, "ListNetworks", request, seconds=seconds)
    except SwarmError as error:
        if required or isinstance(error, NotFound | InvalidArgument):
            raise
        log.warning("failed to list cluster networks; omitting them", reason=error.message)
        return None
