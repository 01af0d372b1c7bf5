"""Which actions the dashboard offers, to whom, and as which command."""

from typing import Any

import pytest
from lib.specs.builders import a_node, a_service
from msgspec.structs import replace

from pyswarm.cli.dashboard.actions import Action, node_actions, service_actions, terminal_refusal
from pyswarm.cli.dashboard.records import ClusterView, RestrictionQuery, Result, Viewer
from pyswarm.proto.model.objects import UpdateStatus
from pyswarm.proto.model.spec import Autoscale
from pyswarm.proto.model.states import Availability, UpdateState
from pyswarm.proto.model.users import UserRole

NODE = a_node("n1", hostname="w1", availability=Availability.PAUSE)
WEB = replace(a_service("web"), previous_spec=a_service("web").spec, update_status=UpdateStatus(UpdateState.UPDATING))
EVERYTHING = {"scale", "restart", "rollback", "pause", "drain", "activate"}
OPERATOR = Viewer("olga", UserRole.OPERATOR)
ELEVATED = {RestrictionQuery("web"): Result("Only an admin may change this service.")}


def view(viewer: Viewer = OPERATOR, **fields: Any) -> ClusterView:
    fields = {"nodes": {NODE.id: NODE}, **fields}
    return ClusterView(name="prod", viewer=viewer, now=0.0, command="pyswarm --context prod", **fields)


def enabled(actions: list[Action]) -> set[str]:
    return {action.name for action in actions if "aria-disabled" not in action.attributes()}


@pytest.mark.parametrize(
    ("cluster", "allowed", "has_terminal"),
    [
        pytest.param(view(Viewer()), EVERYTHING, True, id="admin"),
        pytest.param(view(), EVERYTHING, True, id="operator"),
        pytest.param(view(replace(OPERATOR, stacks=("shop",))), EVERYTHING - {"drain", "activate"}, True, id="scoped"),
        pytest.param(view(results=ELEVATED), EVERYTHING - {"rollback", "pause"}, False, id="elevated"),
        pytest.param(view(Viewer("vic", UserRole.VIEWER)), set(), False, id="viewer"),
        pytest.param(view(Viewer(is_read_only=True)), set(), False, id="read-only"),
    ],
)
def test_forbidden_actions_are_disabled_with_a_reason(cluster: ClusterView, allowed: set[str], has_terminal: bool):
    actions = [*service_actions(cluster, WEB), *node_actions(cluster, NODE)]
    assert enabled(actions) == allowed
    assert {action.name for action in actions if action.attributes().get("title")} == EVERYTHING - allowed
    assert (not terminal_refusal(cluster, "web")) == has_terminal


def test_actions_follow_the_state():
    paused = replace(WEB, update_status=UpdateStatus(UpdateState.ROLLBACK_PAUSED))
    assert enabled(service_actions(view(), paused)) == {"scale", "restart", "rollback", "resume"}
    assert enabled(service_actions(view(), a_service("agent", is_global=True))) == {"restart"}
    assert "scale" not in enabled(service_actions(view(), replace(WEB, spec=replace(WEB.spec, autoscale=Autoscale()))))
    assert enabled(node_actions(view(), a_node())) == {"drain"}
    assert not enabled(service_actions(view(outage="no leader"), WEB))


def test_a_command_names_exactly_its_node_whatever_the_hostname():
    odd, twin = a_node("n2", hostname="a; b"), a_node("n3", hostname="w1")
    cluster = view(nodes={node.id: node for node in (NODE, odd, twin)})
    assert [node_actions(cluster, node)[0].command for node in (odd, twin)] == [
        "pyswarm --context prod node update --availability drain 'a; b'",
        "pyswarm --context prod node update --availability drain n3",
    ]
