"""Control.ExplainNodeLoss: resolve the nodes, predict within a time limit, and hide what the caller may not see."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from pyswarm.common.clock import Clock
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.view import view_of
from pyswarm.manager.api.caller import check_caller_waits
from pyswarm.manager.api.explain.loss_files import with_unpinned_images
from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.api.feature import Feature
from pyswarm.manager.api.selection import find_nodes, one_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.node_loss import NodeLoss, NodeLossReport
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.v1 import control_pb2 as pb

PREDICTION_SECONDS: Final = 15.0
SURVEY_SECONDS: Final = 3.0
"""The time limit for `each`, which is shorter because `doctor` and the dashboard ask on their own."""


def node_loss_report(
    snapshot: Snapshot,
    request: pb.ExplainNodeLossRequest,
    voters: Mapping[str, bool],
    clock: Clock,
    rights: Rights,
    features: Sequence[Feature],
) -> pb.NodeLossReport:
    """Raises NotFound, InvalidArgument, and FailedPrecondition if the prediction takes too long."""
    if request.each and request.node_specs:
        raise InvalidArgument("`each` cannot be combined with `node_specs`", remedy="Send two requests.")
    if not (request.each or request.nodes or request.node_specs):
        raise InvalidArgument("no node was named", remedy="Name a node: `pyswarm node ls` lists them.")
    now, deadline = clock.now(), clock.monotonic() + (SURVEY_SECONDS if request.each else PREDICTION_SECONDS)

    def check() -> None:
        check_caller_waits()
        if clock.monotonic() > deadline:
            raise TimeoutError

    node_ids = list(dict.fromkeys(one_node(snapshot, name).id for name in dict.fromkeys(request.nodes)))
    if request.each and not node_ids:
        node_ids = [node.id for node in find_nodes(snapshot, ()) if not is_lost(node) or voters.get(node.id)]
        node_ids.sort(key=lambda id: id not in voters)
    predict = partial(
        predict_loss,
        snapshot,
        now=now,
        voters=voters,
        specs={one_node(snapshot, id).id: from_message(spec, NodeSpec) for id, spec in request.node_specs.items()},
        steps=[feature.simulate for feature in features if feature.simulate],
        explainers=[*(feature.explain_loss for feature in features if feature.explain_loss), with_unpinned_images],
        view=view_of(snapshot, rights),
        only_harm=request.each,
        check=check,
    )
    groups = [[id] for id in node_ids] if request.each else [node_ids]
    losses: list[NodeLoss] = []
    try:
        with rights.masking_errors():
            for group in groups:
                check()
                losses.append(predict(group))
    except TimeoutError:
        if not request.each:
            raise FailedPrecondition(
                f"the prediction took more than {PREDICTION_SECONDS:g} s",
                remedy="Name fewer nodes, or try again when the leader is less busy.",
            ) from None
    reported = tuple(_masked(loss, rights) for loss in losses if loss.is_harmful or not request.each)
    return to_message(NodeLossReport(reported, len(groups) - len(losses), now, snapshot.version), pb.NodeLossReport)


def _masked(loss: NodeLoss, rights: Rights) -> NodeLoss:
    mask = rights.mask
    return replace(
        loss,
        services=tuple(replace(s, cause=mask(s.cause), remedies=tuple(map(mask, s.remedies))) for s in loss.services),
        data=tuple(replace(d, detail=mask(d.detail), remedies=tuple(map(mask, d.remedies))) for d in loss.data),
    )
