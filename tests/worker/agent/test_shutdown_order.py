"""At a machine shutdown, the agent stops dependents first, without any manager."""

import asyncio

import pytest
from lib.fakes.companion_node import companion_node, task_with
from lib.sim.virtual_time import on_a_virtual_clock
from msgspec.structs import replace

from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.worker.agent.dispatcher.assignments import read_assignments

CHAIN = {"web": ["elsewhere"], "elsewhere": ["worker"], "worker": ["db"]}


@pytest.mark.parametrize(
    ("graph", "grace_seconds", "stop_seconds", "signalled_after"),
    [
        (CHAIN, {}, {}, {"web": 0, "worker": 3, "db": 6}),
        ({"worker": ["db"]}, {"worker": 600, "db": 20}, {"worker": 100}, {"web": 0, "worker": 0, "db": 30}),
        ({"worker": ["db"], "db": ["worker"]}, {}, {}, {"web": 0, "worker": 0, "db": 0}),
    ],
    ids=["a chain", "a slow dependent leaves the grace period", "a cycle"],
)
@on_a_virtual_clock
async def test_a_restarted_agent_stops_dependents_first(tmp_path, graph, grace_seconds, stop_seconds, signalled_after):
    async with companion_node(tmp_path) as node:
        node.runtime.stop_seconds = dict.fromkeys(signalled_after, 3) | stop_seconds
        items = [pb.Assignment(depends_on=pb.ServiceDependencies(id=id, service_ids=ids)) for id, ids in graph.items()]
        node.agent.take(read_assignments(pb.AssignmentsMessage(assigned=items)))
        for name in signalled_after:
            accepted = task_with(id=name, stop_grace_period_seconds=grace_seconds.get(name, 10))
            node.agent.assign(replace(accepted, task=replace(accepted.task, service_id=name)))
        for name in signalled_after:
            await node.node.until(name, TaskState.RUNNING)
        await node.kill_agent()
        await node.start_agent()

        began_at = asyncio.get_running_loop().time()
        await node.agent.end_tasks()
        times = node.runtime.times
        assert {name: round(times[f"stop {name}"][0] - began_at) for name in signalled_after} == signalled_after
        assert not node.runtime.alive()
