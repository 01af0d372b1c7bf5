"""Client for cluster networks. On a worker it calls the known managers with the node's certificate."""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient, connect, require_name
from pyswarm.cli.client.local.local_only import own_node_record
from pyswarm.cli.client.local.local_socket import access_denied, is_closed_to_user, is_served
from pyswarm.cli.client.local.worker import worker_channel
from pyswarm.cli.records import NetworkList
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.concurrency.deferred_loop import ensure_event_loop
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Attachment, Network, Service
from pyswarm.proto.v1 import networks_pb2 as pb
from pyswarm.proto.v1 import types_pb2

if TYPE_CHECKING:
    from pyswarm.common.clients.managers import Managers

OverChannel = Callable[[Callable[[Any], Awaitable[Any]]], Awaitable[Any]]
"""Runs a call on a channel to a manager."""


class NetworksClient:
    def __init__(self, over_channel: OverChannel) -> None:
        self._over_channel = over_channel

    @classmethod
    def beside(cls, control: ControlClient) -> "NetworksClient":
        """Return a client that shares the channel of `control`."""
        return cls(lambda rpc: rpc(control.channel))

    async def create(self, spec: NetworkSpec) -> tuple[Network, Sequence[str]]:
        """Return the new network and the managers' warnings."""
        response = await self._call(
            "CreateNetwork", pb.CreateNetworkRequest(spec=to_message(spec, types_pb2.NetworkSpec))
        )
        return from_message(response.network, Network), tuple(response.warnings)

    async def networks(self, names: Sequence[str] = (), *, with_views: bool = False) -> NetworkList:
        """Return the networks with these ids, names or unique id prefixes, or all networks if `names` is empty."""
        request = pb.ListNetworksRequest(ids=names, with_views=with_views)
        response = await self._call("ListNetworks", request)
        return NetworkList(
            tuple(from_message(message, Network) for message in response.networks),
            frozenset(response.used_ids),
            tuple(from_message(message, NetworkViewUpdate) for message in response.views),
        )

    async def network(self, name: str, *, with_view: bool = False) -> tuple[Network, NetworkViewUpdate]:
        """Return the network with this id, name or unique id prefix. `with_view` adds what is attached to it."""
        require_name(name, "network")
        result = await self.networks([name], with_views=with_view)
        if not result.networks:
            raise no_such_network(name)
        return result.networks[0], result.views[0] if result.views else NetworkViewUpdate()

    async def by_id(self, ids: Collection[str]) -> Mapping[str, Network]:
        """Return the networks in `ids` that still exist. Makes no call if `ids` is empty."""
        stored = (await self.networks()).networks if ids else ()
        return {network.id: network for network in stored if network.id in ids}

    async def of_services(self, services: Sequence[Service]) -> Mapping[str, Network]:
        """Return the networks on which the services have virtual IPs, by id."""
        return await self.by_id({vip.network_id for service in services for vip in service.virtual_addresses})

    async def remove(self, name: str) -> None:
        require_name(name, "network")
        await self._call("RemoveNetwork", pb.RemoveNetworkRequest(id=name))

    async def prune(self, ids: Sequence[str]) -> Sequence[str]:
        """Remove the networks in `ids` that nothing uses, and return their names."""
        return tuple((await self._call("PruneNetworks", pb.PruneNetworksRequest(ids=ids))).names) if ids else ()

    async def connect(self, network_id: str, container_id: str, *, aliases: Sequence[str], address: str) -> Attachment:
        request = pb.ConnectContainerRequest(
            network=network_id, container_id=container_id, aliases=aliases, address=address
        )
        return from_message(await self._call("ConnectContainer", request), Attachment)

    async def disconnect(self, network_id: str, container_id: str) -> None:
        await self._call(
            "DisconnectContainer", pb.DisconnectContainerRequest(network=network_id, container_id=container_id)
        )

    async def _call(self, method: str, request: object) -> Any:
        def rpc(channel: Any) -> Awaitable[Any]:
            call = getattr(service_stub(channel, pb, "Networks"), method)
            response: Awaitable[Any] = call(request, timeout=CALL_TIMEOUT_SECONDS)
            return response

        return await self._over_channel(rpc)


def no_such_network(name: str) -> NotFound:
    return NotFound(f"network {name} not found", remedy="Run `pyswarm network ls` to list the networks.")


def is_in_a_cluster(settings: Settings) -> bool:
    """Return whether there are managers to ask. Raises FailedPrecondition when the node's record is damaged."""
    return _has_direct_manager(settings) or bool(own_node_record(settings))


@asynccontextmanager
async def connect_networks(settings: Settings, *, from_any_node: bool = False) -> AsyncIterator[NetworksClient]:
    """Yield a client of the managers. Raises NotAManager on a worker, unless `from_any_node` is set."""
    if from_any_node and _is_worker_without_key(settings):
        yield NetworksClient(partial(_call_through_worker, settings))
    elif from_any_node and not _has_direct_manager(settings):
        async with connect_managers(settings) as managers:
            yield NetworksClient(managers.call)
    else:
        async with connect(settings) as control:
            yield NetworksClient.beside(control)


@asynccontextmanager
async def connect_managers(settings: Settings) -> AsyncIterator["Managers"]:
    """Yield the manager that `connect` would use, or on a worker the remote managers."""
    await ensure_event_loop()
    from pyswarm.common.clients.managers import Managers, needs_manager_pool, open_manager_pool

    paths = settings.paths
    record = None if _has_direct_manager(settings) else own_node_record(settings)
    if record is None or not needs_manager_pool(record):
        async with connect(settings) as control:
            yield Managers(control.channel)
        return
    pool = open_manager_pool(paths, record)
    try:
        pool.channel()  # reads the node's certificate
    except PermissionError as error:
        raise access_denied(paths.certificates) from error
    try:
        yield Managers(pool)
    finally:
        await pool.close()


def _is_worker_without_key(settings: Settings) -> bool:
    """Whether this node's worker must forward calls to the managers, because only root can read the node's key."""
    if _has_direct_manager(settings) or not is_closed_to_user(settings.paths.certificates):
        return False
    record = own_node_record(settings)
    return record is not None and not record.is_manager


async def _call_through_worker(settings: Settings, rpc: Callable[[Any], Awaitable[Any]]) -> Any:
    async with worker_channel(settings) as channel:
        return await rpc(channel)


def _has_direct_manager(settings: Settings) -> bool:
    return settings.is_remote or is_served(settings.paths.manager_socket)
