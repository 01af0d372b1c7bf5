"""While tasks keep being placed, each message to a node carries more of them."""

import pytest
from lib.scale.sessions import leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task

from pyswarm.manager.core.dispatcher import placement_pressure
from pyswarm.manager.core.dispatcher.serving import hub
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.v1 import dispatcher_pb2 as pb

WEB = a_service("web")
CLUSTER = a_cluster(spec=ClusterSpec(heartbeat_period_seconds=60.0))


@on_a_virtual_clock
async def test_batches_grow_under_placement_pressure_and_no_task_is_left_behind(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(hub, "ASSIGNMENTS_PER_SECOND_MAX", 1)  # one node: a second apart
    monkeypatch.setattr(placement_pressure, "MESSAGES_PER_SECOND", 0.25)
    async with leader_of([CLUSTER, a_node("n1"), WEB, a_revision(WEB)]) as leader:
        await leader.lead()
        messages: list[pb.AssignmentsMessage] = []
        await leader.open("n1", messages.append)
        for number in range(40):
            await time_passes(0.49)
            await leader.write(a_task(f"t{number}", service=WEB, node="n1", slot=number + 1))
        await time_passes(placement_pressure.FACTOR_MAX)
        batches = [len(message.assigned) for message in messages[1:]]
        assert batches[0] == 2
        assert max(batches) >= 8
        assert sum(batches) == 40
