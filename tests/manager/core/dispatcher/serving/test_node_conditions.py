"""How the leader stores the conditions and descriptions that agents report, in each stored format."""

from typing import Any

from lib.scale.sessions import AgentSession, Leader, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.conditions import REPORTED_MAX
from pyswarm.manager.core.dispatcher.networks.data_paths import TEXT_MAX
from pyswarm.manager.core.dispatcher.serving.descriptions import description_in
from pyswarm.proto.model.conditions import CLOCK_SKEW, DISK_FULL, MEMORY_PRESSURE, NodeCondition
from pyswarm.proto.model.objects import Node, NodeDescription
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1 import ca_pb2, types_pb2
from pyswarm.proto.v1 import dispatcher_pb2 as pb

FORMAT_2, FORMAT_3 = (replace(a_cluster(), format=number) for number in (2, 3))


def conditions(*types: str, message: str = "") -> pb.NodeConditions:
    return pb.NodeConditions(conditions=[types_pb2.NodeCondition(type=t, message=message, since=1e9) for t in types])


def heartbeat(**fields: Any) -> pb.SessionRequest:
    return pb.SessionRequest(heartbeat=pb.HeartbeatRequest(**fields))


async def connect(leader: Leader, **opening: Any) -> AgentSession:
    await leader.lead()
    return await leader.open("n1", lambda _: None, **opening)


def stored(leader: Leader) -> Node:
    node = leader.store.view.node("n1")
    assert node is not None
    return node


def since_by_type(leader: Leader) -> dict[str, float]:
    return {condition.type: condition.since for condition in stored(leader).status.conditions}


@on_a_virtual_clock
async def test_a_node_becomes_ready_and_gets_its_conditions_in_one_write():
    async with leader_of([FORMAT_3, a_node("n1", state=NodeState.DOWN)]) as leader:
        before = leader.store.view.version
        await connect(leader, conditions=conditions(DISK_FULL))
        await time_passes(1.0)
        assert (stored(leader).status.state, list(since_by_type(leader))) == (NodeState.READY, [DISK_FULL])
        assert leader.store.view.version == before + 1


@on_a_virtual_clock
async def test_heartbeats_and_reports_change_conditions_and_nothing_else_is_written():
    async with leader_of([FORMAT_3, a_node("n1")]) as leader:
        line = await connect(leader)
        line.send(heartbeat(conditions=conditions(DISK_FULL)))
        await time_passes(0.5)
        version = leader.store.view.version
        line.send(heartbeat())
        line.send(heartbeat(conditions=conditions(DISK_FULL)))
        await time_passes(0.5)
        assert (list(since_by_type(leader)), leader.store.view.version) == ([DISK_FULL], version)
        line.send(pb.SessionRequest(reports=pb.UpdateTaskStatusRequest(conditions=conditions())))
        await time_passes(0.5)
        assert since_by_type(leader) == {}


@on_a_virtual_clock
async def test_since_is_the_leaders_and_survives_a_new_leader_and_a_new_message():
    async with leader_of([FORMAT_3, a_node("n1")]) as leader:
        await time_passes(1.0)
        await connect(leader, conditions=conditions(DISK_FULL))
        first = since_by_type(leader)[DISK_FULL]
        await time_passes(1.0)
        await connect(leader, conditions=conditions(DISK_FULL, MEMORY_PRESSURE, message="worse"))
        assert since_by_type(leader)[DISK_FULL] == first < since_by_type(leader)[MEMORY_PRESSURE] < 1e9
        await connect(leader)
        assert since_by_type(leader) == {}


@on_a_virtual_clock
async def test_an_agent_neither_sets_nor_clears_what_the_leader_observes():
    async with leader_of([FORMAT_3, a_node("n1")]) as leader:
        line = await connect(leader, conditions=conditions(CLOCK_SKEW))
        assert leader.edge is not None
        assert since_by_type(leader) == {}
        leader.edge.nodes.node_writer.observe_condition("n1", CLOCK_SKEW, NodeCondition(CLOCK_SKEW))
        line.send(heartbeat(conditions=conditions(DISK_FULL)))
        await time_passes(0.5)
        assert list(since_by_type(leader)) == [CLOCK_SKEW, DISK_FULL]
        await connect(leader, time=1e9)
        assert list(since_by_type(leader)) == [CLOCK_SKEW]


@on_a_virtual_clock
async def test_conditions_are_bounded_and_printable():
    async with leader_of([FORMAT_3, a_node("n1")]) as leader:
        await connect(leader, conditions=conditions(*(f"T{n}" for n in range(100)), message="\x1b]0;x" * 1000))
        kept = stored(leader).status.conditions
        assert len(kept) == REPORTED_MAX
        assert all(len(each.message) == TEXT_MAX and each.message.isprintable() for each in kept)


def test_fields_of_newer_formats_are_left_out_at_joining():
    sent = types_pb2.NodeDescription(hostname="n1", allocatable=types_pb2.Resources(pids=1), features=["x"])
    assert description_in(ca_pb2.IssueNodeCertificateRequest(description=sent)) == NodeDescription(hostname="n1")
