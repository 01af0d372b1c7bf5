"""The agent names the anonymous volumes of a task that keeps them, and reports that."""

import pytest
from lib.fakes.task_harness import TaskHarness
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.agent.tasks import anonymous_volumes


def keep_volumes(harness: TaskHarness) -> None:
    task = replace(harness.accepted.task, keeps_volumes=True)
    harness.controller.assign(replace(harness.accepted, task=task, service_name="web"))


async def start(harness: TaskHarness, *, keeps_volumes: bool) -> None:
    harness.runtime.image_volumes = ["/data", "/tmp"]
    task = replace(harness.accepted.task, keeps_volumes=keeps_volumes, slot=1)
    harness.accepted = replace(harness.accepted, task=task, service_name="web")
    harness.controller = harness.make()
    harness.start()
    await harness.until(TaskState.RUNNING)


async def test_a_new_container_mounts_them_by_name_and_reports_that_before_it_starts(driven: TaskHarness) -> None:
    await start(driven, keeps_volumes=True)

    (mount,) = driven.runtime.kept["t1"].config.mounts
    (volume,) = next(status for status in driven.reports if status.state is TaskState.READY).named_volumes
    assert (mount.target, mount.source) == ("/data", volume.source.replace("{{.Task.Slot}}", "1"))
    assert driven.reports[-1].named_volumes == (volume,)
    assert not driven.runtime.adopted


async def test_those_of_a_running_container_are_renamed_once(driven: TaskHarness) -> None:
    await start(driven, keeps_volumes=False)
    assert not driven.runtime.kept["t1"].config.mounts

    keep_volumes(driven)
    (volume,) = (await driven.until_reported(lambda status: status.named_volumes)).named_volumes
    assert driven.journal.load()[0].status.named_volumes == (volume,)
    driven.desire(TaskState.SHUTDOWN)
    await driven.until(TaskState.SHUTDOWN)

    assert [request.name for request in driven.runtime.adopted] == [volume.source.replace("{{.Task.Slot}}", "1")]
    assert driven.runtime.calls.count("start") == 1


async def test_a_volume_that_cannot_be_renamed_is_reported_and_tried_again(
    driven: TaskHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(anonymous_volumes, "RETRY_SECONDS", 0.005)
    await start(driven, keeps_volumes=False)
    driven.runtime.failures["adopt_volume"] = FailedPrecondition("the disk is full")

    keep_volumes(driven)
    status = await driven.until_reported(lambda status: status.named_volumes)
    assert status.state is TaskState.RUNNING
    await eventually(lambda: driven.runtime.adopted)
    assert [request.target for request in driven.runtime.adopted] == ["/data"]
