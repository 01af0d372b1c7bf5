"""Removing a service succeeds however many tasks it has, and whatever they are doing."""

import pytest
from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import control_pb2 as pb

pytestmark = pytest.mark.long

WEB = a_service("web", replicas=6_000, version=0)


class BusyAgentConsensus(SingleNodeConsensus):
    """Before whatever is written, a task's agent has reported something."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.store = store
        self.writer: Writer | None = None

    async def propose(self, payload: bytes, *, timeout_seconds: float = 10.0) -> tuple[int, bytes]:
        writer, self.writer = self.writer, None
        if writer is not None:
            task = next(iter(self.store.view.tasks()))
            status = replace(task.status, message=f"pulled up to index {task.version}")
            await writer.write([Update(replace(task, status=status))])
            self.writer = writer
        return await super().propose(payload, timeout_seconds=timeout_seconds)


@pytest.fixture
async def control() -> ControlServicer:
    store = Store()
    consensus = BusyAgentConsensus(store)
    writer = Writer(consensus, store, clock=FakeClock(), entropy=SYSTEM_ENTROPY)
    await writer.write([Create(a_cluster(version=0)), Create(a_node("n1", version=0))])
    await writer.write([Create(WEB), Create(a_revision(WEB, version=0))])
    tasks = [a_task(f"t{n:024}", service=WEB, slot=n, node="n1", state=TaskState.PREPARING) for n in range(1, 6_001)]
    await writer.write_batch([Create(replace(task, version=0)) for task in tasks])
    consensus.writer = writer
    return ControlServicer(
        store=store, writer=writer, consensus=consensus, clock=FakeClock(), entropy=SYSTEM_ENTROPY, features=FEATURES
    )


async def test_a_large_service_is_removed_while_its_tasks_are_being_started(control: ControlServicer):
    await control.RemoveService(pb.RemoveServiceRequest(id="web"), None)
    listed = await control.ListServices(pb.ListServicesRequest(), None)
    assert not pb.ListServicesResponse.FromString(listed).services
