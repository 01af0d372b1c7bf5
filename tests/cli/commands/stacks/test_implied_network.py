"""A stack file without networks, deployed while not every node can carry them."""

from typing import Any

import pytest
from lib.fakes.control import FakeControl
from lib.specs.builders import a_network, a_node, a_service, with_overlay

from pyswarm.cli.library.stacks import networks as stack_networks
from pyswarm.proto.model.objects import STACK_LABEL, Node
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1 import control_pb2 as pb

FILE = "services: {web: {image: web:1}, dns: {image: dns:1, network_mode: host}}\n"
CAPABLE = with_overlay(a_node("n1", hostname="new"))
BARE = with_overlay(a_node("n3", hostname="bare"), 3, has_overlay=False, lacks="no vxlan")
WHOLE = (["s_default"], [["s_default"], ["host"]])


def deployed(pyswarm: Any, control: FakeControl, *nodes: Node, text: str = FILE) -> tuple[Any, str]:
    """Return the networks that the managers were asked for with those of each service, and the warnings."""
    for node in nodes:
        control.add(node)
    result = pyswarm.run("stack", "deploy", "-d", "--resolve-image", "never", "-c", "-", "s", input=text)
    assert result.status == 0, result.err
    asked = control.last_request(pb.ApplyStackRequest)
    of_services = [[each.network_name for each in spec.task_template.networks] for spec in asked.services]
    return ([spec.name for spec in asked.networks], of_services), result.err


def test_a_kernel_without_tunnels_skips_only_the_default_network(pyswarm: Any, control: FakeControl) -> None:
    networks, warned = deployed(pyswarm, control, CAPABLE, BARE)
    assert (networks, "bare: no vxlan" in warned, "network_mode" in warned) == (([], [[], ["host"]]), True, False)


def test_a_down_node_does_not_block_the_stack_network(pyswarm: Any, control: FakeControl) -> None:
    assert deployed(pyswarm, control, CAPABLE, a_node("n2", state=NodeState.DOWN)) == (WHOLE, "")


def test_a_stack_keeps_the_default_network_that_it_has(pyswarm: Any, control: FakeControl) -> None:
    control.networks["s_default"] = a_network("s_default")
    assert deployed(pyswarm, control, CAPABLE, BARE) == (WHOLE, "")


def test_networks_that_a_file_names_are_never_left_out(pyswarm: Any, control: FakeControl) -> None:
    assert deployed(pyswarm, control, BARE, text=FILE + "networks: {default: {}}") == (WHOLE, "")


def test_a_node_that_has_just_joined_gets_time_to_report(
    pyswarm: Any, control: FakeControl, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def meanwhile(_: float) -> None:
        control.add(CAPABLE)

    monkeypatch.setattr(stack_networks, "sleep", meanwhile)
    assert deployed(pyswarm, control, a_node("n1", state=NodeState.UNKNOWN)) == (WHOLE, "")


def test_the_wait_for_a_node_that_never_reports_is_bounded(
    pyswarm: Any, control: FakeControl, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stack_networks, "POLLS_MAX", 1)
    networks, warned = deployed(pyswarm, control, a_node("n1", hostname="mute", state=NodeState.UNKNOWN))
    assert (networks[0], "mute has not reported its status yet" in warned) == ([], True)


def test_the_request_marks_that_a_service_leaves_its_networks_on_purpose(pyswarm: Any, control: FakeControl) -> None:
    deployed(pyswarm, control, CAPABLE)
    assert not control.last_request(pb.ApplyStackRequest).leaves_networks
    control.add(a_service("s_db", labels={STACK_LABEL: "s"}, networks=("s_default",)))
    deployed(pyswarm, control, text="services: {db: {image: db:1, network_mode: bridge}}")
    assert control.last_request(pb.ApplyStackRequest).leaves_networks
