"""The freeze of a backup, on the real inventory and locks with fake cgroups; its recovery, on a real daemon."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from lib.runtime.runtime_host import RuntimeHost
from lib.specs.builders import FakeClock
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.agent_runtime.container.changes import Ended, Started
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.locks import ContainerLocks
from pyswarm.agent_runtime.container.record import ContainerOutcome, ContainerRecord, Created
from pyswarm.agent_runtime.container.stopping import ContainerStopper
from pyswarm.agent_runtime.container.update import ContainerUpdater
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.agent_runtime.volume.freeze import FreezeBroken, VolumeFreezer
from pyswarm.common.values.container_name import CONTAINER_LABEL, TASK_LABEL
from pyswarm.proto.errors import FailedPrecondition, Internal
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


class Runtime:
    def __init__(self, root: Path, tasks: asyncio.TaskGroup) -> None:
        self.root, self.tasks = root, tasks
        self.frozen: set[str] = set()
        self.before_freeze: Callable[[str], object] = lambda _: None
        self.inventory = Inventory(FakeClock())
        self.locks = ContainerLocks(self.inventory, tasks)
        cgroups: Any = SimpleNamespace(freeze=self._freeze)
        preparer: Any = SimpleNamespace(cgroups=cgroups, state=None)
        self.parts: Any = SimpleNamespace(inventory=self.inventory, locks=self.locks, preparer=preparer)
        self.freezer = VolumeFreezer(self.parts)
        self.updater = ContainerUpdater(self.inventory, self.locks, preparer)
        self.stopper = ContainerStopper(self.inventory, self.locks, cgroups)

    def _freeze(self, name: str, *, frozen: bool) -> None:
        if frozen:
            self.before_freeze(name)
            self.frozen.add(name)
        else:
            self.frozen.discard(name)

    def create(self, id: str, volume: str = "data", *, read_only: bool = False, task: str = "") -> Entry:
        mount = types.Mount(type=types.VOLUME, source=volume, target="/data", read_only=read_only)
        config = pb.ContainerConfig(mounts=[mount], labels={TASK_LABEL: task, CONTAINER_LABEL: id} if task else {})
        (self.root / id).mkdir()
        entry = Entry(ContainerRecord(id, config, Created(0, "image", (), {})), self.root / id, self.tasks)
        self.inventory.add(entry)
        return entry

    async def start(self, entry: Entry) -> Entry:
        async with self.locks.locked_for_start(entry):
            self.inventory.apply(entry, Started(ProcessId(1, 1), 1.0))
        return entry

    def end(self, entry: Entry) -> None:
        self.inventory.apply(entry, Ended(ContainerOutcome(0, 2.0)))
        entry.close()


@asynccontextmanager
async def a_runtime(root: Path) -> AsyncIterator[Runtime]:
    """A runtime with the running container `db`, which writes to the volume `data`."""
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as tasks:
        runtime = Runtime(root, tasks)
        await runtime.start(runtime.create("db"))
        yield runtime
    assert not list(root.glob("*/frozen"))


async def test_writers_are_frozen_with_their_sidecars_and_nothing_else(tmp_path: Path):
    async with a_runtime(tmp_path) as runtime:
        await runtime.start(runtime.create("proxy", "other", task="db"))
        await runtime.start(runtime.create("reader", read_only=True))
        await runtime.start(runtime.create("web", "other"))
        async with runtime.freezer.frozen(["data"]) as freeze:
            assert runtime.frozen == {"db", "proxy"} == {path.parent.name for path in tmp_path.glob("*/frozen")}
        assert not runtime.frozen
        assert freeze.pause_seconds > 0


async def test_a_freeze_can_be_told_from_a_users_pause(tmp_path: Path):
    async with a_runtime(tmp_path) as runtime:
        assert (await runtime.updater.pause("db")).paused_by_user
        assert not (await runtime.updater.unpause("db")).paused_by_user
        async with runtime.freezer.frozen(["data"]):
            container = runtime.inventory.record("db").to_message()
            assert (container.state, container.paused_by_user) == (pb.CONTAINER_PAUSED, False)


async def test_a_new_writer_starts_only_after_the_thaw(tmp_path: Path):
    async with a_runtime(tmp_path) as runtime:
        async with runtime.freezer.frozen(["data"]):
            starting = runtime.tasks.create_task(runtime.start(runtime.create("new")))
            await runtime.tasks.create_task(runtime.start(runtime.create("reader", read_only=True)))
            assert not starting.done()
        assert (await starting).record.is_alive


async def test_a_freeze_waits_only_for_one_that_shares_a_container(tmp_path: Path):
    async def frozen_with(volume: str) -> set[str]:
        async with runtime.freezer.frozen([volume]):
            return set(runtime.frozen)

    async with a_runtime(tmp_path) as runtime:
        await runtime.start(runtime.create("proxy", "log", task="db"))
        await runtime.start(runtime.create("web", "other"))
        async with runtime.freezer.frozen(["data"]):
            overlapping = runtime.tasks.create_task(frozen_with("log"))
            assert await frozen_with("other") == {"db", "proxy", "web"}
            assert not overlapping.done()
        assert await overlapping == {"db", "proxy"}


async def test_a_users_pause_stays(tmp_path: Path):
    async with a_runtime(tmp_path) as runtime:
        await runtime.updater.pause("db")
        async with runtime.freezer.frozen(["data"]) as freeze:
            pass
        assert (runtime.frozen, freeze.pause_seconds) == ({"db"}, 0)


async def test_an_unpause_breaks_the_freeze_even_if_a_pause_follows(tmp_path: Path):
    async with a_runtime(tmp_path) as runtime:
        with pytest.raises(FreezeBroken, match="container db"):  # noqa: PT012
            async with runtime.freezer.frozen(["data"]):
                await runtime.updater.unpause("db")
                await runtime.updater.pause("db")
        assert runtime.frozen == {"db"}


async def test_a_stop_does_not_wait_for_the_freeze_and_breaks_it(tmp_path: Path):
    async with a_runtime(tmp_path) as runtime:
        with pytest.raises(FreezeBroken):  # noqa: PT012
            async with runtime.freezer.frozen(["data"]):
                runtime.tasks.create_task(runtime.stopper.stop("db", TIMEOUT_SECONDS))
                await eventually(lambda: not runtime.inventory.record("db").paused)
                runtime.end(runtime.inventory.entry("db"))


async def test_a_container_that_is_shutting_down_is_awaited_and_not_frozen(tmp_path: Path):
    async with a_runtime(tmp_path) as runtime:
        entry = runtime.inventory.entry("db")
        runtime.tasks.create_task(runtime.stopper.stop("db", TIMEOUT_SECONDS))
        await eventually(lambda: entry.is_stopping)
        asyncio.get_running_loop().call_soon(runtime.end, entry)
        async with runtime.freezer.frozen(["data"]):
            assert not runtime.frozen
            assert not entry.record.is_alive


async def test_the_time_limit_cancels_the_block_and_thaws(tmp_path: Path):
    async with a_runtime(tmp_path) as runtime:
        with pytest.raises(FailedPrecondition, match="--live"):
            async with VolumeFreezer(runtime.parts, seconds_max=0.01).frozen(["data"]):
                await asyncio.Event().wait()
        assert not runtime.frozen


async def test_a_container_that_cannot_be_frozen_leaves_none_frozen(tmp_path: Path):
    def fail_for_stuck(name: str) -> None:
        if name == "stuck":
            raise TimeoutError("the processes did not freeze")

    async with a_runtime(tmp_path) as runtime:
        await runtime.start(runtime.create("stuck"))
        runtime.before_freeze = fail_for_stuck
        with pytest.raises(Internal, match="stuck cannot be paused"):
            async with runtime.freezer.frozen(["data"]):
                pytest.fail("the block must not run")
        assert not runtime.frozen


async def test_a_cancellation_in_the_middle_of_freezing_thaws(tmp_path: Path):
    has_begun, may_finish = threading.Event(), threading.Event()
    async with a_runtime(tmp_path) as runtime:
        runtime.before_freeze = lambda _: (has_begun.set(), may_finish.wait(TIMEOUT_SECONDS))
        entering = runtime.tasks.create_task(runtime.freezer.frozen(["data"]).__aenter__())
        await eventually(has_begun.is_set)
        entering.cancel()
        may_finish.set()
    assert not runtime.frozen
    assert runtime.inventory.entry("db").unpause_count == 1


@pytest.mark.kernel
@pytest.mark.long
async def test_the_next_daemon_ends_a_freeze_but_not_a_users_pause(host: RuntimeHost):
    for name in ("frozen", "paused"):
        await host.start(name, "sleep", "1000")
        await host.stub.PauseContainer(pb.ContainerId(id=name))
    marker = host.paths.containers / "frozen/frozen"
    marker.touch()
    await host.kill_daemon()
    await host.start_daemon()
    assert [(await host.get(name)).state for name in ("frozen", "paused")] == [
        pb.CONTAINER_RUNNING,
        pb.CONTAINER_PAUSED,
    ]
    assert not host.cgroups.is_frozen("frozen")
    assert not marker.exists()
