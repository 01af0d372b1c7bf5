"""`drain --wait` and `service rebalance` follow the moves of cluster volumes, which no watch reports."""

from typing import Any

import pytest
from lib.fakes.control import FakeControl
from lib.specs.builders import a_node
from lib.volumes.backup_samples import CLUSTER_VOLUMES
from msgspec.structs import replace

from pyswarm.cli.client.control import connect
from pyswarm.cli.library.waits import conditions, volume_moves
from pyswarm.cli.library.waits import tasks as task_waits
from pyswarm.cli.records import TaskList
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.objects import Task, TaskStatus
from pyswarm.proto.model.states import Availability, TaskState
from pyswarm.proto.model.volumes import OperationKind, OperationPhase, OperationVolume, VolumeOperation

MOVE = VolumeOperation(
    "op1",
    kind=OperationKind.MOVE,
    phase=OperationPhase.FETCHING,
    volumes=(OperationVolume(name="orders"),),
    source_node_id="id-w1",
    destination_node_id="w2",
    reason="rebalance",
)
IDLE = CLUSTER_VOLUMES[0]
MOVING = replace(IDLE, operation=MOVE)
MOVED = replace(IDLE, volume=replace(IDLE.volume, node_id="w2", node_name="w2"))


@pytest.fixture
def script(control: FakeControl, monkeypatch: pytest.MonkeyPatch) -> list[VolumeReport]:
    """Each check sees the next report; the last one stays."""
    reports: list[VolumeReport] = []

    async def read(*_: Any, **__: Any) -> BackupOverview:
        return BackupOverview((reports.pop(0) if reports[1:] else reports[0],))

    node = a_node("id-w1")
    control.add(replace(node, spec=replace(node.spec, availability=Availability.DRAIN)))
    monkeypatch.setattr(volume_moves, "read_backup_overview", read)
    monkeypatch.setattr(conditions, "POLL_SECONDS", 0.0)
    return reports


async def test_a_drain_waits_for_a_move_that_starts_later(pyswarm: Any, script: list[VolumeReport]):
    script += [IDLE, IDLE, MOVING, MOVING, MOVED]
    lines: list[str] = []
    async with connect(Settings(pyswarm.paths)) as client:
        await task_waits.wait_until_drained(client, "id-w1", notify=lines.append)
    assert lines[1:] == ["orders: copying from id-w1 to w2 while the tasks run", "orders: moved to w2"]


async def test_a_drain_outlasts_the_task_of_a_removed_service(
    pyswarm: Any, script: list[VolumeReport], monkeypatch: pytest.MonkeyPatch
):
    script += [MOVING, MOVED]
    stopping = Task("t1", service_id="removed", node_id="id-w1", status=TaskStatus(state=TaskState.RUNNING))
    lines: list[str] = []
    async with connect(Settings(pyswarm.paths)) as client:
        empty = await client.tasks()

        async def tasks(**filters: object) -> TaskList:
            if "service_ids" in filters:
                raise NotFound("no such service: removed")
            return empty if lines else replace(empty, tasks=(stopping,))

        monkeypatch.setattr(client, "tasks", tasks)
        await task_waits.wait_until_drained(client, "id-w1", notify=lines.append)
    assert (lines[0], lines[-1]) == ("id-w1: 1 task left", "orders: moved to w2")


async def test_a_volume_that_stays_fails_the_wait(
    pyswarm: Any, script: list[VolumeReport], monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(task_waits, "PLACEMENT_SECONDS", 0.0)
    script += [MOVING, IDLE]
    async with connect(Settings(pyswarm.paths)) as client:
        with pytest.raises(FailedPrecondition, match="failed to move orders"):
            await task_waits.wait_until_moved(client, ["t1"], notify=print)
        with pytest.raises(FailedPrecondition, match="still on node w1: orders"):
            await task_waits.wait_until_drained(client, "id-w1", notify=print)
