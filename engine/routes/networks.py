"""`/networks`: the worker manages local networks, and the managers the cluster's. Local names take precedence."""

from contextlib import suppress

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api import networks as docker_networks
from pyswarm.common.docker_api.container_body.endpoints import endpoint_of
from pyswarm.common.docker_api.container_state import name_of
from pyswarm.common.docker_api.prune import (
    COMMON_FILTERS,
    prune_event,
    select_networks,
)
from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.engine.docker_json.network_requests import new_network
from pyswarm.engine.docker_json.network_status import status_json
from pyswarm.engine.http.errors import HttpError
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, empty, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.lookup import find_container, is_standalone, is_up
from pyswarm.engine.node import Node
from pyswarm.engine.routes.network_lookup import call_managers, cluster_networks, find_network, local_networks
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound, Reason
from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import StandaloneEndpoint
from pyswarm.proto.v1 import local_pb2, runtime_pb2, types_pb2
from pyswarm.proto.v1 import networks_pb2 as pb

CONNECT_SECONDS = 60.0
"""Timeout for a network connect or disconnect, in which the worker may wait for the managers and for a lock."""

routes = Routes()


@routes.on("GET", "/networks")
@routes.on("GET", "/networks/")
async def list_networks(request: Request) -> Response:
    filters = request.filters(*docker_networks.LIST_FILTERS)
    networks, used = await local_networks(request.node)
    if filters.exact("scope", "swarm"):
        stored, in_use = await cluster_networks(request.node, required=filters.values("scope") == ("swarm",))
        networks, used = networks + stored, used | in_use
    matching = docker_networks.matching_networks(networks, filters, used=used)
    return json_response([docker_networks.network_json(network, NetworkViewUpdate(), {}) for network in matching])


@routes.on("GET", "/networks/{name}")
async def inspect(request: Request) -> Response:
    node = request.node
    network, view = await find_network(node, request.name, scope=request.text("scope"), with_view=True)
    attached = await _containers_on(node, network) if node.has_local_access else {}
    result = docker_networks.network_json(network, view, attached, verbose=request.flag("verbose"))
    if request.version >= (1, 52) and (node.has_local_access or not is_standalone_id(network.id)):
        result["Status"] = status_json(network, view, attached)
    return json_response(result)


@routes.on("POST", "/networks/create", precondition=403)
async def create(request: Request) -> Response:
    node, (spec, is_swarm_scoped) = request.node, new_network(await request.json(typed=True))
    if spec.name in docker_networks.PREDEFINED:
        raise HttpError(
            403, f"{spec.name} is a pre-defined network and cannot be created", remedy="Choose another name."
        )
    rpc_request = pb.CreateNetworkRequest(spec=to_message(spec, types_pb2.NetworkSpec))
    if is_swarm_scoped:
        node.require_manager()
        conflict = AlreadyExists(f"network with name {spec.name} already exists", remedy="Choose another name.")
        if any(net.spec.name.casefold() == spec.name.casefold() for net in (await local_networks(node))[0]):
            raise conflict
        try:
            created = await call_managers(node, "CreateNetwork", rpc_request)
        except AlreadyExists as error:
            raise (conflict if error.reason == Reason.NAME_TAKEN else error) from error
    else:
        created = await node.local_networks.CreateLocalNetwork(rpc_request)
    return json_response({"Id": created.network.id, "Warning": " ".join(created.warnings)}, 201)


@routes.on("DELETE", "/networks/{name}", precondition=403)
async def remove(request: Request) -> Response:
    node = request.node
    network, _ = await find_network(node, request.name)
    if is_standalone_id(network.id):
        await node.local_networks.RemoveLocalNetwork(pb.RemoveNetworkRequest(id=network.id))
    else:
        node.require_manager()
        await call_managers(node, "RemoveNetwork", pb.RemoveNetworkRequest(id=network.id))
    return empty(204)


@routes.on("POST", "/networks/{name}/connect", precondition=403)
async def connect(request: Request) -> Response:
    node, body = request.node, await request.json(typed=True)
    container = await find_container(node, body.text("Container"))
    endpoint = endpoint_of(request.name, body.inner("EndpointConfig"))
    try:
        if is_standalone(container):
            endpoint_message = to_message(endpoint, local_pb2.StandaloneEndpoint)
            rpc_request = local_pb2.ConnectOwnContainerRequest(container=container.id, endpoint=endpoint_message)
            await node.local_networks.ConnectOwnContainer(rpc_request, timeout=CONNECT_SECONDS)
        else:
            await _connect_task(request, container.id, endpoint)
    except AlreadyExists as error:
        raise HttpError(403, error.message, remedy=error.remedy) from error
    return empty(200)


@routes.on("POST", "/networks/{name}/disconnect", precondition=403)
async def disconnect(request: Request) -> Response:
    node, body = request.node, await request.json(typed=True)
    container = await find_container(node, body.text("Container"))
    if is_standalone(container):
        rpc_request = local_pb2.DisconnectOwnContainerRequest(
            container=container.id, network=request.name, force=body.flag("Force")
        )
        await node.local_networks.DisconnectOwnContainer(rpc_request, timeout=CONNECT_SECONDS)
    else:
        network = await _network_for_task(request)
        disconnect_request = pb.DisconnectContainerRequest(network=network.id, container_id=container.id)
        await call_managers(node, "DisconnectContainer", disconnect_request)
    return empty(200)


@routes.on("POST", "/networks/prune")
async def prune(request: Request) -> Response:
    node, filters, names = request.node, request.filters(*COMMON_FILTERS), []

    def unused(networks: list[Network], used: set[str]) -> list[Network]:
        return select_networks(networks, filters, used_ids=used, now=SYSTEM_CLOCK.now())

    for network in unused(*await local_networks(node)):
        with suppress(NotFound, FailedPrecondition):  # removed meanwhile, or now in use
            await node.local_networks.RemoveLocalNetwork(pb.RemoveNetworkRequest(id=network.id))
            names.append(network.spec.name)
    if (record := node.record()) is not None and record.is_manager:
        ids = [net.id for net in unused(*await cluster_networks(node))]
        names += (await call_managers(node, "PruneNetworks", pb.PruneNetworksRequest(ids=ids))).names if ids else ()
    await node.runtime.TellEvent(prune_event("network", 0))
    return json_response({"NetworksDeleted": names or None})


async def _containers_on(node: Node, network: Network) -> docker_networks.Json:
    records = await node.local.ListOwnContainers(local_pb2.ListOwnContainersRequest(without_as_sent=True))
    containers = (await node.runtime.ListContainers(runtime_pb2.ListContainersRequest())).containers
    live = {container.id: name_of(container) for container in containers if is_up(container)}
    return docker_networks.containers_on(network, records, live, shown_id)


async def _connect_task(request: Request, id: str, endpoint: StandaloneEndpoint) -> None:
    network = await _network_for_task(request)
    if endpoint != StandaloneEndpoint(endpoint.network, endpoint.aliases, endpoint.address):
        raise HttpError(
            400, "unsupported endpoint settings: a task's container supports only aliases and an IPv4 address"
        )
    rpc_request = pb.ConnectContainerRequest(
        network=network.id, container_id=id, aliases=endpoint.aliases, address=endpoint.address
    )
    await call_managers(request.node, "ConnectContainer", rpc_request)


async def _network_for_task(request: Request) -> Network:
    network, _ = await find_network(request.node, request.name)
    if is_standalone_id(network.id):
        raise FailedPrecondition(
            f"connecting a task's container to the local network {network.spec.name} is not supported",
            remedy="Use an attachable overlay network.",
        )
    return network
