"""Two deployers, an operator and failing versions meet one stack, while leaders die. No client waits for its release.

Whenever no release is unfinished, the stack must be one whole release, and its history must name that one. A one-time
step that has begun must run to its end, unless an operator has aborted its release.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from lib.cluster_sim.agent import BROKEN, CRASHING, MISSING, UNWELL, AgentTask
from lib.cluster_sim.invariants import InvariantBroken
from lib.cluster_sim.simulation import Simulation
from lib.managers.features import FEATURES, apply_stack, rollback_stack, update_service
from lib.worlds.release_world import project, with_container

from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.core.releases.hand_changes import with_hand_changes
from pyswarm.manager.core.releases.history import require_release
from pyswarm.manager.core.releases.operator_requests import abort_release
from pyswarm.manager.features.releases.loop import ReleaseLoop
from pyswarm.manager.features.releases.progress_board import ProgressBoard
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.releases import Phase, ReleaseOptions, ReleasePolicy
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState

WHOLE_RELEASE: Final = "a stack at rest is the release that its history names"
STEPS_END: Final = "a step that has begun is not stopped unasked"

_ROUNDS: Final = 4
_FINISH_SECONDS: Final = 1500.0
_STEP: Final = "shop_migrate"
_START_SECONDS: Final = 1.0
"""A step that has only just started may be replaced before the leader hears of it."""


class ReleaseSimulation(Simulation):
    networks: Sequence[NetworkSpec] = ()

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._version = 0
        self._was_aborted = False
        self._aborted_task_ids: set[str] = set()
        for agent in self.agents.values():
            agent.job_seconds = (3.0, 12.0)

    def _services(self) -> list[ServiceSpec]:
        return []

    def _loops(self) -> Sequence[Loop]:
        async def query_node(node_id: str, query: bytes) -> bytes:
            raise AssertionError("the project has no folders")

        loop = ReleaseLoop(
            self.store,
            self.writer,
            clock=self.clock,
            entropy=self.entropy,
            hooks=FEATURES,
            board=ProgressBoard(),
            query_node=query_node,
        )
        return [Loop("releases", loop.run)]

    async def _scenario(self) -> None:
        await self._deploy(may_fail=False)
        await self._finish()
        for _ in range(_ROUNDS):
            self._was_aborted = False
            actions = [self._deploy, self._deploy, self._leader_change, self._leader_change]
            actions += self.rng.sample([self._change_by_hand, self._roll_back, self._abort, self._deploy], 2)
            async with asyncio.TaskGroup() as group:
                for action in actions:
                    group.create_task(self._after(self.rng.uniform(0, 25), action))
            await self._finish()

    async def _after(self, seconds: float, action: Callable[[], object]) -> None:
        await asyncio.sleep(seconds)
        await action()

    async def _finish(self) -> None:
        async with asyncio.timeout(_FINISH_SECONDS):
            while (stack := self.store.view.stack("shop")) is None or stack.is_releasing:
                await self.store.wait_for_change(self.store.view.version, ["stack"])
        for status in stack.history:
            self.report.faults[status.phase] += 1

    # -- what users do. A request that is refused, or lost with the leader, is not repeated.

    async def _request(self, what: str, decide: Callable[[Snapshot], Plan]) -> None:
        self._trace(what)
        with suppress(SwarmError):
            async with self.writer.serialized():
                await self.writer.update(decide)

    async def _deploy(self, *, may_fail: bool = True) -> None:
        self._version += 1
        versions = dict.fromkeys(("db", "migrate", "web", "worker"), str(self._version))
        if may_fail and self.rng.random() < 0.5:
            versions["db"] = "1"
        if may_fail and self.rng.random() < 0.5:
            key = self.rng.choice(sorted(versions))
            versions[key] += (
                f"-{self.rng.choice([BROKEN, MISSING] if key == 'migrate' else [BROKEN, UNWELL, CRASHING])}"
            )

        options = ReleaseOptions(policy=ReleasePolicy.UNDO.value, reverts_hand_changes=True)

        def decide(snapshot: Snapshot) -> Plan:
            new_id, now = self.entropy.new_id, self.clock.now()
            return apply_stack(
                snapshot, "shop", project(**versions), prune=True, release=options, new_id=new_id, now=now
            )[0]

        await self._request(f"up {versions}", decide)

    async def _roll_back(self) -> None:
        """Half of the rollbacks name a release, which may never have worked."""
        to = self.rng.choice([0, self.rng.randint(1, self._version)])

        def decide(snapshot: Snapshot) -> Plan:
            return rollback_stack(snapshot, "shop", to=to, new_id=self.entropy.new_id, now=self.clock.now())[0]

        await self._request(f"rollback to {to}", decide)

    async def _abort(self) -> None:
        self._was_aborted = True
        await self._request("abort", lambda snapshot: abort_release(snapshot, "shop", 0, user="alice")[0])

    async def _change_by_hand(self) -> None:
        def decide(snapshot: Snapshot) -> Plan:
            service = snapshot.service_by_name("shop_web")
            assert service is not None
            plan = update_service(snapshot, service.id, service.version, with_container(service.spec, env=("FIX=1",)))
            return with_hand_changes(snapshot, plan, user="alice", now=self.clock.now())

        await self._request("service update", decide)

    # -- the rules

    def _committed(self, commit: Commit) -> None:
        super()._committed(commit)
        self._check(lambda: self._check_whole(commit.snapshot))

        # The node may hear of an abort only after the next round has begun.
        step = commit.snapshot.service_by_name(_STEP)
        if self._was_aborted and step is not None and step.is_stopped:
            self._aborted_task_ids.update(task.id for task in commit.snapshot.tasks_of_service(step.id))

    def _check_whole(self, snapshot: Snapshot) -> None:
        stack = snapshot.stack("shop")
        if stack is None or stack.is_releasing:
            return
        self.report.checks[WHOLE_RELEASE] += 1
        current = stack.status_of(stack.current)
        expected = _images(require_release(snapshot, "shop", stack.current).services)
        actual = _images([service.spec for service in snapshot.services()])
        assert current is not None
        # Swarm's policy, which a rollback has, leaves a failed service to its own failure action.
        is_failed_as_it_stands = current.phase == Phase.FAILED and current.action != "deploy"
        if actual != expected and not is_failed_as_it_stands:
            raise InvariantBroken(
                f"{WHOLE_RELEASE}: {actual}, but release {stack.current} has {expected}: {stack.history}"
            )

    def _on_stop_requested(self, held: AgentTask) -> None:
        super()._on_stop_requested(held)
        task = self.store.view.task(held.assigned.task.id)
        if held.assigned.revision.service_name != _STEP or not held.is_running or task is None:
            return
        self.report.checks[STEPS_END] += 1
        has_begun = task.state is TaskState.RUNNING and task.status.running_at < self.clock.now() - _START_SECONDS
        if has_begun and not self._was_aborted and task.id not in self._aborted_task_ids:
            self._fail(InvariantBroken(f"{STEPS_END}: {task.id}"))


def _images(specs: Sequence[ServiceSpec]) -> list[str]:
    """A step stays at the last version that has run."""
    return sorted(spec.task_template.container_spec.image for spec in specs if spec.name != _STEP)
