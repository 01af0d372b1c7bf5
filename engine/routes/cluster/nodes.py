"""`/nodes`: list, inspect, update, remove."""

from pyswarm.engine.http.answers import Answer, empty, json_answer
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.router import Routes
from pyswarm.engine.routes.cluster.managers import called, check_version, list_nodes, manager, version_in
from pyswarm.proto.codec.docker.cluster.answers import node_answer
from pyswarm.proto.codec.docker.cluster.certificate import tls_info
from pyswarm.proto.codec.docker.cluster.forms import Json
from pyswarm.proto.codec.docker.cluster.reading import Reading
from pyswarm.proto.codec.docker.cluster.selection import NODE_FILTERS, check_words, is_node_kept
from pyswarm.proto.codec.docker.cluster.swarm_json import read_node
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.objects import Node
from pyswarm.proto.rpc.tls import read_certificates
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

routes = Routes()


@routes.on("GET", "/nodes")
async def nodes(request: Request) -> Answer:
    filters = request.filters(*NODE_FILTERS)
    check_words(filters)
    found = (from_message(each, Node) for each in (await list_nodes(request.node)).nodes)
    trusted = _trusted(request)
    return json_answer([node_answer(node, trusted) for node in found if is_node_kept(node, filters)])


@routes.on("GET", "/nodes/{name}")
async def inspect(request: Request) -> Answer:
    return json_answer(node_answer(await _named(request), _trusted(request)))


@routes.on("POST", "/nodes/{name}/update", precondition=400)
async def update(request: Request) -> Answer:
    async with manager(request.node) as control:
        version, said = version_in(request, "node"), Reading((await request.json()).sent)
        node = await _named(request)
        check_version(node.version, version)
        spec = to_message(read_node(said, node.spec), types_pb2.NodeSpec)
        await control.UpdateNode(pb.UpdateNodeRequest(id=node.id, version=version, spec=spec))
    return empty(200)


@routes.on("DELETE", "/nodes/{name}", precondition=400)
async def remove(request: Request) -> Answer:
    async with manager(request.node) as control:
        with called("node", request.name):
            await control.RemoveNode(pb.RemoveNodeRequest(id=request.name, force=request.flag("force")))
    return empty(200)


async def _named(request: Request) -> Node:
    return from_message((await list_nodes(request.node, request.name)).nodes[0], Node)


def _trusted(request: Request) -> Json:
    """All nodes of a cluster trust the same root CA as this node."""
    return tls_info(read_certificates(request.node.paths.certificates).root.decode())
