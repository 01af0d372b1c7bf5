"""What a container's removal deletes, and in which order. The files are real; processes and cgroups are fakes."""

import asyncio
from dataclasses import fields
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from pyswarm.agent_runtime.container.containers import Containers
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.mounts.persistent_volumes import PersistentVolumes
from pyswarm.agent_runtime.container.record import ContainerOutcome, ContainerRecord, Created
from pyswarm.agent_runtime.container.removal import BackgroundEraser
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

RUNNING: dict[str, Any] = {"process": Mock(), "started_at": 1.0}
STOPPED: dict[str, Any] = {**RUNNING, "outcome": ContainerOutcome(0, 2.0)}


class Runtime:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.volumes = Volumes(root / "volumes", lambda: 0.0)
        self.volumes.prepare()
        self.inventory = Inventory(SYSTEM_CLOCK)
        self.inventory.drop = lambda entry: self.inventory._entries.pop(entry.record.id)

        self.parts = {field.name: AsyncMock() for field in fields(Containers)}
        self.state = Mock(limited_layer=lambda _: None, discard=lambda name: str(root / name))
        preparer = Mock(volumes=self.volumes, state=self.state)
        self.parts |= {
            "inventory": self.inventory,
            "locks": Mock(run_shielded=lambda operation: operation),
            "preparer": preparer,
            "log_archive": Mock(),
            "persistent_volumes": PersistentVolumes(preparer, self.inventory, private=root),
        }
        self.containers = Containers(**self.parts)

    def add(self, name: str, *, anonymous: tuple[str, ...] = (), named: tuple[str, ...] = (), **state: Any) -> Any:
        (self.root / name).mkdir()
        for volume in (*anonymous, *named):
            self.volumes.create(volume, {})
        mounts = [types.Mount(type=types.VOLUME, source=volume) for volume in (*anonymous, *named)]
        created = Created(0.0, "", (), {}, anonymous=anonymous)
        record = ContainerRecord(name, pb.ContainerConfig(mounts=mounts), created, **state)

        entry = Mock(record=record, lock=asyncio.Lock(), ended=asyncio.Event(), cleaned=asyncio.Event())
        if record.outcome:
            entry.cleaned.set()
        self.inventory._entries[name] = entry
        return entry


@pytest.fixture
def runtime(tmp_path: Path) -> Runtime:
    return Runtime(tmp_path)


@pytest.mark.parametrize(("with_volumes", "kept"), [(False, ["named", "own", "shared"]), (True, ["named", "shared"])])
async def test_only_unshared_anonymous_volumes_go_with_their_container_and_only_on_request(
    runtime: Runtime, with_volumes: bool, kept: list[str]
) -> None:
    runtime.add("web", anonymous=("own", "shared"), named=("named",), **STOPPED)
    runtime.add("other", named=("shared",))
    await runtime.containers.remove("web", force=False, with_volumes=with_volumes)
    assert sorted(volume.name for volume in runtime.volumes.all()) == kept
    assert sorted(path.name for path in runtime.root.iterdir()) == ["other", "volumes"]


@pytest.mark.parametrize("is_attached", [False, True])
async def test_a_tasks_log_is_archived_unless_a_client_received_the_output(runtime: Runtime, is_attached: bool) -> None:
    config = runtime.add("job", **STOPPED).record.config
    config.labels["pyswarm.task"] = "t1"
    config.stdin_once = is_attached
    await runtime.containers.remove("job", force=False)
    assert runtime.parts["log_archive"].keep.called != is_attached


async def test_a_running_container_is_removed_only_by_force_and_is_killed_first(runtime: Runtime) -> None:
    runtime.add("web", **RUNNING)
    with pytest.raises(FailedPrecondition, match="is running"):
        await runtime.containers.remove("web", force=False)
    assert (runtime.root / "web").exists()

    had_files = []
    runtime.parts["stopping"].kill_all.side_effect = lambda _: had_files.append((runtime.root / "web").exists())
    await runtime.containers.remove("web", force=True)
    assert (had_files, (runtime.root / "web").exists()) == ([True], False)


async def test_a_stopped_containers_files_stay_until_its_cgroup_is_gone(runtime: Runtime) -> None:
    entry = runtime.add("web", **STOPPED)
    entry.cleaned.clear()
    removal = asyncio.create_task(runtime.containers.remove("web", force=True))
    await asyncio.sleep(0)
    assert runtime.inventory.find("web") is entry
    entry.cleaned.set()
    await removal
    runtime.parts["stopping"].kill_all.assert_not_called()


async def test_a_limited_layer_is_unmounted_before_its_directory_is_deleted(runtime: Runtime) -> None:
    runtime.add("web")
    had_files = []
    runtime.state.limited_layer = lambda _: Mock(unmount=lambda: had_files.append((runtime.root / "web").exists()))
    await runtime.containers.remove("web", force=False)
    assert had_files == [True]


@pytest.mark.parametrize(("restartable", "volatile"), [(True, True), (True, False), (False, True)])
async def test_only_an_auto_removed_container_is_erased_after_the_response(
    runtime: Runtime, restartable: bool, volatile: bool
) -> None:
    config = runtime.add("web").record.config
    config.restartable, config.volatile = restartable, volatile
    await runtime.containers.remove("web", force=False)
    assert (runtime.root / "web").exists() == runtime.parts["eraser"].add.called == (restartable and volatile)


async def test_the_eraser_erases_all_it_is_given_also_after_a_pause_and_a_failure(tmp_path: Path) -> None:
    async with asyncio.TaskGroup() as tasks:
        eraser = BackgroundEraser(tasks)
        for name in ("first", "second"):
            (tmp_path / name / "layer").mkdir(parents=True)
            eraser.add_nowait([str(tmp_path / "missing")])
            await eraser.add(str(tmp_path / name))
            await eraser._erase_task
            assert list(tmp_path.iterdir()) == []
