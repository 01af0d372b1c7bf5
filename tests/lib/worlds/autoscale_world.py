"""A `World` with one autoscaled service under load: the real autoscaler, orchestrator and scheduler, second by second.

The load is spread evenly over the running tasks. Every 5 seconds each task is sampled, with seeded noise, and the
sample reaches the leader a second later. Tasks take `START_SECONDS` to start, and then use `startup_cores` for a while.
"""

import random
from collections import defaultdict, deque
from typing import Any, Final

from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.features.autoscaling.decision import (
    MEAN_SECONDS,
    PERIOD_SECONDS,
    AutoscaleState,
    AutoscaleStatus,
    decide_scale,
)
from pyswarm.manager.features.usage.port import MeanUsage
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import Autoscale
from pyswarm.proto.model.states import TaskState

SAMPLE_SECONDS: Final = 5
START_SECONDS: Final = 3
STARTUP_CPU_SECONDS: Final = 25


class AutoscaleWorld(World):
    """`changes` lists each change of the count as (second, replicas)."""

    def __init__(self, autoscale: Autoscale, *, replicas: int, cores: float, seed: int = 0, **of_spec: Any) -> None:
        super().__init__()
        self.cores = cores
        self.startup_cores = 0.0
        self.noise = 0.0
        self.fixed_memory_bytes = 0
        self.shared_memory_bytes = 0
        self.cores_without_pressure = float("inf")
        """A task that uses more waits for a CPU half of the time."""
        self.second = 0
        self.changes: list[tuple[int, int]] = []
        self.status = AutoscaleStatus()
        self._random = random.Random(seed)
        self._core_seconds: defaultdict[str, float] = defaultdict(float)
        self._busy_until = float("inf")
        self._quiet_version = 0
        self.create(replace(a_service_spec(replicas=replicas, **of_spec), autoscale=autoscale))
        self.change_leader()

    @property
    def replicas(self) -> int:
        return desired_replicas(self.snapshot, self.service("web"))

    def change_leader(self) -> None:
        """The new leader has neither samples nor the autoscaler's state, and decides at once."""
        self._samples: defaultdict[str, deque[tuple[int, float]]] = defaultdict(lambda: deque(maxlen=8))
        self._state: AutoscaleState | None = None
        self._decides_at = self.second

    def restart_tasks(self) -> None:
        spec = self.service("web").spec
        template = replace(spec.task_template, force_update=spec.task_template.force_update + 1)
        self.update(replace(spec, task_template=template))

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            if self.second >= self._decides_at:
                self._autoscale()
                self._decides_at += int(PERIOD_SECONDS)
            self._orchestrate()
            self.second += 1
            self.clock.advance(1)
            self._use()

    def _orchestrate(self) -> None:
        if self.snapshot.version == self._quiet_version and self.clock.now() < self._busy_until:
            return
        version = -1
        while version != self.snapshot.version:
            version = self.snapshot.version
            plan = self._decide(self.service("web").id)
            self._schedule()
            self._agents_act()
        is_starting = any(task.is_live and task.state < TaskState.RUNNING for task in self.tasks("web"))
        self._quiet_version, self._busy_until = version, 0.0 if is_starting else plan.recheck_at or float("inf")

    def _agent_step(self, task: Task) -> bool:
        is_starting = task.is_wanted and self.clock.now() < task.created_at + START_SECONDS
        return not is_starting and super()._agent_step(task)

    def _use(self) -> None:
        running = self.running("web")
        for task in running:
            is_new = self.clock.now() - task.status.running_at <= STARTUP_CPU_SECONDS
            self._core_seconds[task.id] += self.cores / len(running) + self.startup_cores * is_new
            if self.second % SAMPLE_SECONDS == 0:
                cores = self._core_seconds.pop(task.id) / SAMPLE_SECONDS
                noise = self._random.uniform(-self.noise, self.noise)
                self._samples[task.id].append((self.second + 1, cores * (1 + noise)))

    def _autoscale(self) -> None:
        running, usage = self.running("web"), {}
        for task in running:
            samples = [cores for at, cores in self._samples[task.id] if 0 <= self.second - at < MEAN_SECONDS]
            if samples:
                pressure = 0.5 * sum(cores > self.cores_without_pressure for cores in samples) / len(samples)
                memory = self.fixed_memory_bytes + self.shared_memory_bytes // len(running)
                usage[task.id] = MeanUsage(sum(samples) / len(samples), memory, pressure, samples[-1])
        decision = decide_scale(
            self.snapshot, self.service("web"), usage, self._state, now=self.clock.now(), monotonic=self.second
        )
        self._state, self.status = decision.state, decision.status
        if self.apply(decision.plan.changes):
            self.changes.append((self.second, self.replicas))
