"""Held evictions in `node ls` and `why`."""

from lib.specs.builders import a_node, a_service_spec
from lib.worlds.node_conditions import GrayWorld
from msgspec.structs import replace

from pyswarm.cli.view.cluster.nodes import node_warnings
from pyswarm.common.rules.silent_nodes import SILENT_REMEDY
from pyswarm.manager.api.explain.explanation import explain_node, explain_service, explain_task
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import NodeState

SILENT = ReasonCode.SILENT.of()


def silent(node: Node) -> Node:
    return replace(node, status=replace(node.status, state=NodeState.UNKNOWN, message=str(SILENT), reason=SILENT))


def test_node_ls_warns_once_of_all_silent_nodes_and_not_of_joining_ones() -> None:
    joining = a_node("n3", state=NodeState.UNKNOWN)
    assert node_warnings([a_node("n1"), joining]) == []
    (warning,) = node_warnings([silent(a_node("n1")), silent(a_node("n2")), joining])
    assert warning.startswith("no heartbeat from 2 nodes; evictions are held")
    assert warning.endswith(SILENT_REMEDY)


def test_why_explains_the_hold_for_the_node_its_task_and_the_service() -> None:
    world = GrayWorld(1)
    service = world.create(a_service_spec("web"))
    world.settle()
    node = world.snapshot.node("n1")
    assert node is not None
    snapshot, _ = world.snapshot.step([Update(silent(node))], version=world.snapshot.version + 1)
    for explanation in (
        explain_node(snapshot, silent(node), ()),
        explain_task(snapshot, world.tasks("web")[0], ()),
        explain_service(snapshot, service, ()),
    ):
        assert "no heartbeat" in "".join((explanation.state, *explanation.facts))
        assert explanation.remedies.count(SILENT_REMEDY) == 1
