"""Client for this node's local networks, which the worker manages, and for connecting standalone containers."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS
from pyswarm.cli.client.local.local_only import reaches_node, require_own_runtime
from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.local.worker import worker_channel
from pyswarm.cli.records import NetworkList
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.channel import open_local_channel
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.docker_api.networks import is_exact_match
from pyswarm.common.stored_paths import list_matching
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.model.networks import BUILT_IN, NetworkSpec
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import StandaloneEndpoint
from pyswarm.proto.v1 import local_pb2 as pb
from pyswarm.proto.v1 import networks_pb2, types_pb2

if TYPE_CHECKING:
    from pyswarm.proto.v1.local_pb2_grpc import LocalAsyncStub, LocalNetworksAsyncStub

CONNECT_TIMEOUT_SECONDS = 60.0
"""Timeout for connecting or disconnecting a container. The worker may have to wait for the managers and a lock."""


class LocalNetworksClient:
    def __init__(self, channel: Any) -> None:
        self._stub: LocalNetworksAsyncStub = service_stub(channel, pb, "LocalNetworks")
        self._containers: LocalAsyncStub = service_stub(channel, pb, "Local")

    async def create(self, spec: NetworkSpec) -> tuple[Network, Sequence[str]]:
        """Return the new network and the worker's warnings."""
        request = networks_pb2.CreateNetworkRequest(spec=to_message(spec, types_pb2.NetworkSpec))
        response = await self._stub.CreateLocalNetwork(request, timeout=CALL_TIMEOUT_SECONDS)
        return from_message(response.network, Network), tuple(response.warnings)

    async def networks(self, names: Sequence[str] = ()) -> NetworkList:
        request = pb.ListLocalNetworksRequest(networks=names)
        response = await self._stub.ListLocalNetworks(request, timeout=CALL_TIMEOUT_SECONDS)
        return NetworkList(
            tuple(from_message(message, Network) for message in response.networks), frozenset(response.used_ids)
        )

    async def remove(self, id: str) -> None:
        await self._stub.RemoveLocalNetwork(networks_pb2.RemoveNetworkRequest(id=id), timeout=CALL_TIMEOUT_SECONDS)

    async def connect(self, container: str, endpoint: StandaloneEndpoint) -> None:
        request = pb.ConnectOwnContainerRequest(
            container=container, endpoint=to_message(endpoint, pb.StandaloneEndpoint)
        )
        await self._stub.ConnectOwnContainer(request, timeout=CONNECT_TIMEOUT_SECONDS)

    async def disconnect(self, container: str, network: str) -> None:
        request = pb.DisconnectOwnContainerRequest(container=container, network=network)
        await self._stub.DisconnectOwnContainer(request, timeout=CONNECT_TIMEOUT_SECONDS)

    async def id_of(self, container: str) -> str:
        request = pb.ContainerSelector(container=container)
        return (await self._containers.GetOwnContainer(request, timeout=CALL_TIMEOUT_SECONDS)).id

    async def records(self) -> pb.ListOwnContainersResponse:
        """Return the network endpoints of this node's containers."""
        request = pb.ListOwnContainersRequest(without_as_sent=True)
        return await self._containers.ListOwnContainers(request, timeout=CALL_TIMEOUT_SECONDS)


@asynccontextmanager
async def connect_local_networks(settings: Settings) -> AsyncIterator[LocalNetworksClient]:
    """Yield a client of this node's worker, which is started if need be."""
    async with worker_channel(settings) as channel:
        yield LocalNetworksClient(channel)


async def made_here(settings: Settings, names: Sequence[str] = ()) -> NetworkList:
    """Return this node's local networks, or only the named ones. Raises NotFound.

    The list is empty for a remote cluster. It is also empty on a manager whose worker is down, so that the caller can
    still list the cluster's networks. No daemon is started on a node that never had a local network.
    """
    paths = settings.paths
    if not reaches_node(settings):
        return NetworkList()
    if is_served(paths.worker_socket):
        with suppress(Unavailable):
            async with open_local_channel(paths.worker_socket) as channel:
                return await LocalNetworksClient(channel).networks(names)
    if is_served(paths.manager_socket):
        return NetworkList()
    require_own_runtime(settings)
    if not list_matching(paths.local_networks, "*.json"):
        return NetworkList()
    async with connect_local_networks(settings) as client:
        return await client.networks(names)


async def found_here(settings: Settings, name: str) -> tuple[Network | None, bool]:
    """Return the local network that `name` matches, and whether it matches the full name or id."""
    with suppress(NotFound):
        for network in (await made_here(settings, [name])).networks:
            return network, is_exact_match(network, name)
    return None, False


async def own_id_of(settings: Settings, container: str) -> str:
    """Return the id of the standalone container that `container` names; "" for a task, or if the worker is down."""
    if reaches_node(settings) and is_served(settings.paths.worker_socket):
        with suppress(NotFound, Unavailable):
            async with open_local_channel(settings.paths.worker_socket) as channel:
                return await LocalNetworksClient(channel).id_of(container)
    return ""


def without_predefined(found: NetworkList) -> list[Network]:
    return [network for network in found.networks if network.spec.name not in BUILT_IN]
