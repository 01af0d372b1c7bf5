"""Look up networks: local ones from this node's worker, cluster ones from the managers.

A worker node calls the managers with its own certificate. While no manager responds, the cluster's networks are left
out, so that standalone containers remain usable.
"""

import asyncio
from contextlib import suppress
from typing import Any

from pyswarm.engine.node import Node
from pyswarm.proto.codec.docker.networks import PREDEFINED
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError, Unavailable
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.network_views import NetworkNews
from pyswarm.proto.model.networks import BUILT_IN, INGRESS
from pyswarm.proto.model.objects import Network
from pyswarm.proto.v1 import local_pb2
from pyswarm.proto.v1 import networks_pb2 as pb
from pyswarm.proto.v1.networks_pb2_grpc import NetworksStub

log = get_logger(__name__)

ASK_SECONDS = 15.0
AT_A_GLANCE_SECONDS = 3.0
"""Timeout for a response that is optional."""


async def ask_managers(node: Node, method: str, request: object, *, seconds: float = ASK_SECONDS) -> Any:
    """Raises NotAManager outside of a cluster, and Unavailable."""

    def ask(channel: Any) -> Any:
        return getattr(NetworksStub(channel), method)(request, timeout=seconds)

    record = node.record()
    if record is None or record.is_manager or not record.managers:
        node.must_be_manager()
        await node.try_manager_anew()
        return await ask(node.channel(node.paths.manager_socket))
    pool = await node.managers(record)
    try:
        async with asyncio.timeout(seconds):
            return await pool.call(ask)
    except TimeoutError as error:
        raise Unavailable("no manager answers", remedy="`pyswarm info` shows whether this node reaches one.") from error


async def of_node(node: Node, *names: str) -> tuple[list[Network], set[str]]:
    """Return this node's networks, or those that are named, and the ids of those that are in use."""
    answer = await node.local_networks.ListLocalNetworks(local_pb2.ListLocalNetworksRequest(networks=names))
    return [from_message(each, Network) for each in answer.networks], set(answer.used_ids)


async def of_cluster(node: Node, *, must_answer: bool = False) -> tuple[list[Network], set[str]]:
    """Like `local_networks`, for the cluster's networks; none outside a cluster."""
    answer = await _listed(node, pb.ListNetworksRequest(), must_answer=must_answer)
    if answer is None:
        return [], set()
    return [PREDEFINED[INGRESS], *(from_message(each, Network) for each in answer.networks)], set(answer.used_ids)


async def find_network(
    node: Node, text: str, *, scope: str = "", with_view: bool = False
) -> tuple[Network, NetworkNews]:
    """Return the network with this name, id or unique id prefix. Raises NotFound."""
    own: list[Network] = []
    with suppress(NotFound):
        # Services can use the built-in networks, so clients also look for those with swarm scope.
        own, _ = await of_node(node, text) if scope != "swarm" or text in BUILT_IN else ([], set())
    if own and text.casefold() in (own[0].id, own[0].spec.name.casefold()):
        return own[0], NetworkNews()
    if text == INGRESS and node.record() is not None:
        return PREDEFINED[INGRESS], NetworkNews()
    with suppress(NotFound):
        asked = pb.ListNetworksRequest(ids=[text], with_views=with_view)
        if answer := await _listed(node, asked, must_answer=scope == "swarm"):
            network = from_message(answer.networks[0], Network)
            if scope != "local" or network.spec.config_only:
                return network, from_message(answer.views[0], NetworkNews) if with_view else NetworkNews()
    if not own:
        raise NotFound(f"network {text} not found", remedy="")
    return own[0], NetworkNews()


async def _listed(node: Node, request: pb.ListNetworksRequest, *, must_answer: bool) -> Any:
    if node.record() is None:
        return None
    try:
        return await ask_managers(
            node, "ListNetworks", request, seconds=ASK_SECONDS if must_answer else AT_A_GLANCE_SECONDS
        )
    except SwarmError as error:
        if must_answer or isinstance(error, NotFound | InvalidArgument):
            raise
        log.warning("the cluster's networks are left out", reason=error.message)
        return None
