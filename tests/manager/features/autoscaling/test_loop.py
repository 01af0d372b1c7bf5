"""The autoscaler's loop with the real store and leader loop, on virtual time."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager

import pytest
from lib.managers.features import FEATURES, create_service
from lib.managers.strict_failures import StrictFailureLog, strict_failures
from lib.raft.single_node import SingleNodeConsensus
from lib.sim.elapse import elapse
from lib.sim.virtual_time import NothingLeftToDo, VirtualLoop
from lib.specs.builders import a_cluster, a_node, a_service_spec
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.core.leader.leadership import lead
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.features.autoscaling.explanation import with_autoscaling_facts
from pyswarm.manager.features.autoscaling.loop import Autoscaler
from pyswarm.manager.features.usage.port import MeanUsage
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.spec import Autoscale
from pyswarm.proto.model.states import TaskState

WEB = replace(a_service_spec(replicas=2), autoscale=Autoscale(2, 6, nano_cpus=500_000_000))


class LoopClock:
    def now(self) -> float:
        return asyncio.get_running_loop().time()

    monotonic = now


class Leader:
    """Tasks share `cores`. `on_read` runs while the autoscaler reads their usage."""

    def __init__(self) -> None:
        self.store, self.clock = Store(), LoopClock()
        self.consensus = SingleNodeConsensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=self.clock, entropy=SYSTEM_ENTROPY)
        self.autoscaler = Autoscaler({}, store=self.store, writer=self.writer, clock=self.clock, usage=self)
        self.cores = 0.0
        self.on_read: Callable[[], Awaitable[None]] | None = None

    async def mean_usage(self, service_id: str) -> Mapping[str, MeanUsage]:
        tasks = self.store.view.tasks_of_service(service_id)
        if self.on_read is not None:
            await self.on_read()
        return {task.id: MeanUsage(self.cores / len(tasks), 0) for task in tasks}

    async def start_web(self) -> None:
        await self.writer.update(lambda snapshot: create_service(snapshot, WEB, new_id=lambda: "web-id"))
        await elapse(1)
        running = TaskStatus(TaskState.RUNNING, running_at=self.clock.now())
        await self.writer.write([Update(replace(task, status=running)) for task in self.store.view.tasks()])

    async def remove_web(self) -> None:
        await self.writer.update(lambda snapshot: remove_service(snapshot, "web-id"))


@asynccontextmanager
async def leading() -> AsyncIterator[Leader]:
    leader = Leader()
    await leader.writer.write((Create(a_cluster(version=0)), Create(a_node(version=0))))
    parts = {"store": leader.store, "writer": leader.writer, "clock": leader.clock, "consensus": leader.consensus}
    async with asyncio.TaskGroup() as group:
        loops = group.create_task(
            lead(
                entropy=SYSTEM_ENTROPY,
                failure_log=StrictFailureLog(),
                extra_loops=[Loop("autoscaling", leader.autoscaler.run)],
                **parts,
                hooks=FEATURES,
            )
        )
        yield leader
        loops.cancel()


def run(main: Callable[[], Awaitable[None]]) -> None:
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(main())


def test_the_loop_scales_a_service_and_why_shows_the_arithmetic() -> None:
    async def main() -> None:
        async with leading() as leader:
            await elapse(100)
            leader.cores = 2.05
            await leader.start_web()
            await elapse(95)
            assert leader.store.view.count_of_service("web-id") == 5
            commits = [(commit.version, commit.events) for commit in leader.store.history()]
            why = explain(leader.store.view, "web", commits)
            why = with_autoscaling_facts(leader.store.view, why, leader.autoscaler.statuses)
            assert why.state == "2 of 5 tasks run"
            assert why.facts[1] == "autoscaled: min=2,max=6,cpu=0.5,scale_down_after=5m"
            assert why.facts[2].endswith(", 2 → 5: CPU 2.05 cores, target 0.5 each")
            assert why.facts[3] == "autoscaler: CPU 0.82 cores, target 0.5 each: needs 5 replicas"
            assert "autoscaled 2 → 5: CPU 2.05 cores, target 0.5 each" in [step.what for step in why.steps]

    run(main)


def test_the_loop_outlasts_a_lost_quorum_and_a_service_that_is_removed_meanwhile() -> None:
    async def main() -> None:
        async with leading() as leader:
            await leader.start_web()
            await elapse(70)
            leader.consensus.lose_quorum()
            leader.cores = 2.0
            await elapse(60)
            assert leader.store.view.count_of_service("web-id") == 2
            leader.consensus.regain_quorum()
            await elapse(30)
            assert leader.store.view.count_of_service("web-id") == 4
            leader.on_read = leader.remove_web
            await elapse(45)
            assert leader.autoscaler.statuses == {}

    run(main)


@pytest.mark.parametrize("was_used", [False, True])
def test_the_loop_has_no_timer_while_no_service_is_autoscaled(was_used: bool) -> None:
    async def main() -> None:
        leader = Leader()
        if was_used:
            await leader.start_web()
            leader.on_read = leader.remove_web
        await leader.autoscaler.run(strict_failures())

    with pytest.raises(NothingLeftToDo):
        run(main)
