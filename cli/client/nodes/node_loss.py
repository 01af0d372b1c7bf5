"""Ask the managers what the loss of nodes, or a change of their specs, would cost."""

from collections.abc import Mapping
from typing import Final

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.node_loss import NodeLoss, NodeLossReport
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

_ADVICE_SECONDS: Final = 10.0
"""How long a command with another purpose waits for a prediction."""


async def predict_loss(client: ControlClient, request: pb.ExplainNodeLossRequest) -> NodeLossReport:
    return await _predict(client, request, CALL_TIMEOUT_SECONDS)


async def single_points(client: ControlClient) -> NodeLossReport:
    return await _predict(client, pb.ExplainNodeLossRequest(each=True), _ADVICE_SECONDS)


async def predict_cost(client: ControlClient, request: pb.ExplainNodeLossRequest) -> NodeLossReport:
    """Like `predict_loss`, but a failure becomes a warning in the report, because it must not prevent a repair."""
    try:
        return await _predict(client, request, _ADVICE_SECONDS)
    except SwarmError as error:
        warnings = (f"the effect on services and data is unknown: {error.message}",)
        return NodeLossReport((NodeLoss((), (), warnings=warnings),))


def change_request(specs: Mapping[str, NodeSpec]) -> pb.ExplainNodeLossRequest:
    """Return the request for nodes that stay up, and get these specs (by node id)."""
    messages = {id: to_message(spec, types_pb2.NodeSpec) for id, spec in specs.items()}
    return pb.ExplainNodeLossRequest(node_specs=messages)


async def _predict(client: ControlClient, request: pb.ExplainNodeLossRequest, seconds: float) -> NodeLossReport:
    stub = service_stub(client.channel, pb, "Control")
    return from_message(await stub.ExplainNodeLoss(request, timeout=seconds), NodeLossReport)
