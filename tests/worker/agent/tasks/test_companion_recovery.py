"""A task with companions survives the death of its agent or runtime at any point, and never outlives a reboot."""

import asyncio
from asyncio import sleep as elapse
from itertools import count
from pathlib import Path

import pytest
from lib.fakes.companion_node import CompanionNode, companion_node, init, sidecar, task_with
from lib.sim.virtual_time import on_a_virtual_clock
from lib.worlds.volume_world import LOCAL
from msgspec.structs import replace

from pyswarm.proto.errors import OutcomeUnknown, Unavailable
from pyswarm.proto.model.spec import Companion
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks import record
from pyswarm.worker.agent.tasks.journal import AcceptedTask

COMPANIONS = (init("a", mounts=(LOCAL,)), sidecar("proxy"), init("b"), sidecar("shipper"))
OLD, NEW = task_with(id="old", mounts=(LOCAL,)), task_with(*COMPANIONS)


def stopped(task: AcceptedTask) -> AcceptedTask:
    return replace(task, task=replace(task.task, desired_state=TaskState.SHUTDOWN))


class Scenario:
    """A task replaces another on the same volume, runs, stops and is deleted. One runtime call meets a fault."""

    def __init__(self, node: CompanionNode, fault: str, point: int) -> None:
        self.node, self.fault, self.point = node, fault, point
        self.is_reached = False
        self._points = count()
        self._assigned: list[AcceptedTask] = []
        self._restart: asyncio.Task[None] | None = None

    async def run(self) -> None:
        node = self.node
        node.runtime.lifetimes, node.runtime.stop_seconds = {"a": (0.1, 0), "b": (2, 0)}, {"old": 3}
        await self._assign(OLD)
        node.runtime.fault = self._pass_point
        await self._assign(stopped(OLD), NEW)
        assert (node.status().state, node.runtime.alive()) == (TaskState.RUNNING, {"proxy", "shipper", "main"})
        assert "t1" in node.network.published
        await self._assign(stopped(NEW))
        assert node.status().state.is_terminal
        assert not any((node.runtime.alive(), node.volumes.tasks, node.network.attached))
        await self._assign()

    async def _assign(self, *tasks: AcceptedTask) -> None:
        self._assigned = list(tasks)
        self.node.agent.assign_all(tasks)
        await elapse(15)

    async def _pass_point(self) -> None:
        await elapse(0)
        if next(self._points) != self.point:
            return
        self.is_reached = True
        if self.fault == "runtime":
            self.node.runtime.end_watches()
            raise Unavailable("the runtime was restarted")
        self._restart = asyncio.create_task(self._restart_agent())
        await asyncio.Event().wait()

    async def _restart_agent(self) -> None:
        await self.node.kill_agent()
        await elapse(1)
        await self.node.start_agent()
        self.node.agent.assign_all(self._assigned)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["agent", "runtime"])
@on_a_virtual_clock
async def test_a_death_before_or_after_any_call_repeats_and_leaks_nothing(
    tmp_path: Path, fault: str, monkeypatch: pytest.MonkeyPatch
):
    for sync in ("fsync", "fdatasync"):
        monkeypatch.setattr(f"os.{sync}", lambda _: None)
    for point in count():
        async with companion_node(tmp_path / str(point)) as node:
            await (scenario := Scenario(node, fault, point)).run()
            trace = [entry for entry in node.runtime.trace if not entry.startswith("stop")]
            assert trace == [
                *("start old", "exit old", "start a", "exit a", "start proxy", "start b", "exit b", "start shipper"),
                *("start main", "exit main", "exit shipper", "exit proxy"),
            ], point
            assert not any((node.runtime.kept, node.node.journal.load(), node.network.published)), point
        if not scenario.is_reached:
            break
    assert point >= 40


@on_a_virtual_clock
async def test_an_init_container_that_ran_while_the_agent_saw_nothing_is_not_a_failure(tmp_path: Path):
    async with companion_node(tmp_path) as node:
        node.agent.assign(task_with(init("a"), desired=TaskState.READY))
        await elapse(1)
        container = node.runtime.kept[node.runtime.id("a")]
        node.runtime.kept[container.id] = pb.Container(
            id=container.id, config=container.config, state=pb.STOPPED, started_at=1
        )
        node.agent.assign(task_with(init("a")))
        await elapse(1)
        assert (node.status().state, node.runtime.trace) == (TaskState.RUNNING, ["start main"])


@pytest.mark.parametrize("seconds", [0.5, 1.5, 5])
@pytest.mark.parametrize("is_state_lost", [False, True])
@on_a_virtual_clock
async def test_after_a_reboot_the_task_fails_and_nothing_is_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seconds: float, is_state_lost: bool
):
    async with companion_node(tmp_path) as node:
        node.runtime.lifetimes = {"a": (1, 0), "b": (1, 0)}
        node.agent.assign(NEW)
        await elapse(seconds)
        await node.kill_agent()
        for id, container in list(node.runtime.kept.items()):
            node.runtime.exit(id, 255, error="the machine went down while it was running")
            if is_state_lost:
                node.runtime.kept[id] = pb.Container(id=id, config=container.config, state=pb.CREATED)
        monkeypatch.setattr(record, "machine_identity", lambda: "the next boot")
        starts = node.runtime.starts()
        await node.start_agent()
        await elapse(10)
        assert (node.status().state, node.runtime.starts()) == (TaskState.FAILED, starts)
        assert "the machine went down" in node.status().err
        assert not any((node.volumes.tasks, node.network.attached))


@on_a_virtual_clock
async def test_a_sidecar_that_exited_while_the_agent_was_down_is_restarted(tmp_path: Path):
    async with companion_node(tmp_path) as node:
        node.agent.assign(task_with(sidecar("proxy"), sidecar("shipper")))
        await elapse(2)
        await node.kill_agent()
        node.runtime.exit(node.runtime.id("proxy"), 1)
        await node.start_agent()
        await elapse(0.5)
        assert node.status().is_shut
        await elapse(2)
        assert (node.status().is_shut, node.runtime.starts()) == (False, {"proxy": 2, "shipper": 1, "main": 1})


@pytest.mark.parametrize("is_main_gone", [False, True])
@on_a_virtual_clock
async def test_the_containers_of_a_task_that_the_journal_lost_are_removed(tmp_path: Path, is_main_gone: bool):
    async with companion_node(tmp_path) as node:
        kept = task_with(sidecar("kept"), id="t2")
        node.agent.assign_all([task_with(sidecar("lost")), kept])
        await elapse(1)
        node.node.journal.remove("t1")
        await node.kill_agent()
        if is_main_gone:
            del node.runtime.kept["t1"]
        await node.start_agent()
        node.agent.assign_all([kept])
        await elapse(1)
        assert sorted(map(node.runtime.name, node.runtime.kept)) == ["kept", "main"]
        assert node.volumes.tasks == node.network.attached == {"t2"}


@pytest.mark.parametrize("companions", [(), (init("a"),), (sidecar("proxy"),)])
@on_a_virtual_clock
async def test_a_task_that_is_stopped_while_fs_group_is_applied_leaves_nothing_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, companions: tuple[Companion, ...]
):
    async with companion_node(tmp_path) as node:
        runtime, lock = node.runtime, asyncio.Lock()
        start, stop = runtime.start, runtime.stop

        async def walk_and_start(container_id: str) -> pb.Container:
            async with lock:
                await elapse(0 if runtime.name(container_id) == "proxy" else 100)
                return await start(container_id)

        async def start_with_deadline(container_id: str) -> pb.Container:
            starting = asyncio.create_task(walk_and_start(container_id))
            if not (await asyncio.wait({starting}, timeout=60))[0]:
                raise OutcomeUnknown("the deadline was exceeded")
            return starting.result()

        async def stop_after_start(container_id: str, *, grace_seconds: float) -> pb.Container:
            async with lock:
                return await stop(container_id, grace_seconds=grace_seconds)

        monkeypatch.setattr(runtime, "start", start_with_deadline)
        monkeypatch.setattr(runtime, "stop", stop_after_start)
        task = task_with(*companions, mounts=(LOCAL,))
        task = replace(task, spec=replace(task.spec, fs_group="7"))
        node.agent.assign(task)
        await elapse(10)
        node.agent.assign(stopped(task))
        await elapse(80)
        assert node.status().state is TaskState.STARTING
        await elapse(20)
        assert (node.status().state, runtime.alive()) == (TaskState.SHUTDOWN, set())


@on_a_virtual_clock
async def test_an_ended_task_leaves_its_networks_before_its_task_volumes_are_erased(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    async with companion_node(tmp_path) as node:
        monkeypatch.setattr(node.volumes, "remove", lambda _: elapse(300))
        task = task_with(sidecar("proxy"))
        node.agent.assign(task)
        await elapse(2)
        assert node.network.attached == {"t1"}
        node.agent.assign(stopped(task))
        await elapse(2)
        assert (node.status().state, node.network.attached) == (TaskState.SHUTDOWN, set())
