"""Control.ExplainNodeLoss: scopes, bad requests and time limits."""

from typing import Any

import pytest
from lib.managers.access_api import SHOP_OPERATOR, AccessApi, in_stack
from lib.specs.builders import GIB, a_node, a_task
from msgspec.structs import replace

from pyswarm.manager.api.control import node_loss
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.node_loss import Outcome
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import control_pb2 as pb


async def two_stacks() -> AccessApi:
    """Each has a task on w1, and w2 has room for only one of them."""
    api = await AccessApi.start()
    await api.writer.write([Create(a_node(f"w{n}", memory_bytes=(30 - 10 * n) * GIB, version=0)) for n in (1, 2)])
    for name in ("shop_web", "blog_web"):
        await api.create(in_stack(name, reserve_memory_bytes=9 * GIB))
        task = a_task(name, service=api.service(name), node="w1", state=TaskState.RUNNING)
        await api.writer.write([Create(replace(task, version=0))])
    return api


async def ask(api: AccessApi, **fields: Any) -> pb.NodeLossReport:
    return await api.control.ExplainNodeLoss(pb.ExplainNodeLossRequest(**fields), None)


async def test_other_stacks_count_for_a_scoped_user_but_are_not_named() -> None:
    api = await two_stacks()
    assert "blog" in str(await ask(api, nodes=["w1"]))
    api.act_as(SHOP_OPERATOR)
    (loss,) = (await ask(api, nodes=["w1", "w1"])).losses
    assert [(service.name, service.outcome) for service in loss.services] == [("shop_web", Outcome.UNCERTAIN)]
    assert loss.unaffected_services == 0
    assert "blog" not in str(loss)


async def test_each_lists_only_harmful_losses() -> None:
    report = await ask(await two_stacks(), nodes=["w1", "w2"], each=True)
    assert ([loss.node_names for loss in report.losses], report.unchecked_nodes) == ([["w1"]], 0)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({}, InvalidArgument),
        ({"nodes": ["w1", "nowhere"]}, NotFound),
        ({"node_specs": {"nowhere": {}}}, NotFound),
        ({"each": True, "node_specs": {"w1": {}}}, InvalidArgument),
    ],
)
async def test_a_bad_request_is_refused(fields: dict[str, Any], error: type[Exception]) -> None:
    with pytest.raises(error):
        await ask(await two_stacks(), **fields)


async def test_a_prediction_that_runs_out_of_time_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    api = await two_stacks()
    monkeypatch.setattr(node_loss, "SURVEY_SECONDS", -1.0)
    monkeypatch.setattr(node_loss, "PREDICTION_SECONDS", -1.0)
    assert (await ask(api, each=True)).unchecked_nodes == 3
    with pytest.raises(FailedPrecondition, match="took more than"):
        await ask(api, nodes=["w1"])
