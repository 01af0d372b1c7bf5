"""A manager's node that restarts its daemons keeps its tasks, also if that changes the leader."""

import pytest
from lib.scale.machines import FakeMachine
from lib.scale.sessions import Leader, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node
from msgspec.structs import replace

from pyswarm.common.heartbeat_timing import RESTART_SECONDS
from pyswarm.proto.model.objects import ManagerStatus
from pyswarm.proto.model.states import NodeState


def a_manager():
    node = replace(a_node("n1"), manager_status=ManagerStatus(raft_id="r1"))
    return leader_of([a_cluster(), node])


async def connect(leader: Leader) -> FakeMachine:
    machine = FakeMachine(leader, "10.0.0.1", "a")
    await time_passes(2.2)
    assert machine.has_session
    return machine


async def announce_and_stop(leader: Leader) -> None:
    await leader.lead()
    machine = await connect(leader)
    await leader.edge.nodes.pause("n1", machine.session_id)
    machine.disconnect()


async def is_down_after(leader: Leader, seconds: float) -> bool:
    await time_passes(seconds)
    return leader.store.view.node("n1").status.state is NodeState.DOWN


@pytest.mark.long
@on_a_virtual_clock
@pytest.mark.parametrize("has_new_leader", [True, False])
async def test_the_node_gets_the_time_for_a_restart_and_no_more(has_new_leader: bool):
    async with a_manager() as leader:
        await announce_and_stop(leader)
        if has_new_leader:
            await leader.lead()
        assert not await is_down_after(leader, RESTART_SECONDS - 2.0)
        assert await is_down_after(leader, 6.0)


@on_a_virtual_clock
async def test_a_restart_that_is_over_does_not_excuse_a_later_failure():
    async with a_manager() as leader:
        await announce_and_stop(leader)
        await time_passes()
        (await connect(leader)).disconnect()
        await leader.lead()
        assert await is_down_after(leader, RESTART_SECONDS / 2)
