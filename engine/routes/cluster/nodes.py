"""`/nodes`: list, inspect, update, remove."""

from collections.abc import Sequence

from pyswarm.common.docker_api.cluster.list_filters import NODE_FILTERS, check_filter_values, node_matches
from pyswarm.common.docker_api.cluster.meta_json import Json
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.rpc.tls import read_certificates
from pyswarm.engine.docker_json.certificate import node_tls_info, tls_info
from pyswarm.engine.docker_json.responses import node_response
from pyswarm.engine.docker_json.swarm_json import read_node
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, empty, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.routes.cluster.managers import (
    check_version,
    docker_not_found,
    list_nodes,
    manager,
    requested_version,
)
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.objects import Cluster, Node
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

routes = Routes()


@routes.on("GET", "/nodes")
async def nodes(request: Request) -> Response:
    filters = request.filters(*NODE_FILTERS)
    check_filter_values(filters)
    all_nodes = (from_message(message, Node) for message in (await list_nodes(request.node)).nodes)
    return json_response(await _responses(request, [node for node in all_nodes if node_matches(node, filters)]))


@routes.on("GET", "/nodes/{name}")
async def inspect(request: Request) -> Response:
    return json_response((await _responses(request, [await _find_node(request)]))[0])


@routes.on("POST", "/nodes/{name}/update", precondition=400)
async def update(request: Request) -> Response:
    async with manager(request.node) as control:
        version, body = requested_version(request, "node"), RecordingObject((await request.json()).sent)
        node = await _find_node(request)
        check_version(node.version, version)
        spec = to_message(read_node(body, node.spec), types_pb2.NodeSpec)
        await control.UpdateNode(pb.UpdateNodeRequest(id=node.id, version=version, spec=spec))
    return empty(200)


@routes.on("DELETE", "/nodes/{name}", precondition=400)
async def remove(request: Request) -> Response:
    async with manager(request.node) as control:
        with docker_not_found("node", request.name):
            await control.RemoveNode(pb.RemoveNodeRequest(id=request.name, force=request.flag("force")))
    return empty(200)


async def _find_node(request: Request) -> Node:
    return from_message((await list_nodes(request.node, request.name)).nodes[0], Node)


async def _responses(request: Request, nodes: Sequence[Node]) -> list[Json]:
    """Return the nodes' JSON. Their `TLSInfo` differs only during a root rotation.

    A worker does not receive the other nodes' trust reports, so it shows its own roots for all of them.
    """
    if not any(node.trust for node in nodes):
        info = tls_info(read_certificates(request.node.paths.certificates).root.decode())
        return [node_response(node, info) for node in nodes]
    async with manager(request.node) as control:
        root_ca = from_message(await control.GetCluster(pb.GetClusterRequest(omit_join_tokens=True)), Cluster).root_ca
    return [node_response(node, node_tls_info(root_ca, node)) for node in nodes]
