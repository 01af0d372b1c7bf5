"""Run one seed of a cluster whose managers are overloaded, and that then loses a worker and a zone.

While the load lasts, no node fails, so none may be marked down (invariants.py). The cluster must settle soon after it
ends, and dead nodes must then be replaced at the pace that docs/reference/node-lifecycle.md states.
"""

import asyncio
import contextvars
from collections.abc import Sequence
from functools import partial

from lib.cluster_sim.agent import SimAgent
from lib.cluster_sim.invariants import InvariantBroken
from lib.cluster_sim.simulation import Simulation
from lib.cluster_sim.slow_managers import Managers, QueueingAgent
from lib.sim.virtual_time import HOST
from lib.specs.builders import a_service_spec

from pyswarm.common.heartbeat_timing import grace_seconds
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.proto.model.spec import ServiceSpec

NODES = (12, 40)
LOAD_SECONDS = (20.0, 90.0)
SPEEDS = (0.02, 0.05, 0.1, 0.2)
"""The share of its processor that a busy manager gets."""

SETTLE_SECONDS = 60.0
CALM_SECONDS = 40.0
"""After that, the leader has forgotten that heartbeats were late."""

ZONE_HOLD_SECONDS = 15.0
EVICTIONS_PER_SECOND = 5
"""As documented. Not imported, so that a change of the policy is noticed here."""

SLACK_SECONDS = 0.5
REPLACE_SECONDS = 10.0


class OverloadSimulation(Simulation):
    def __init__(self, seed: int) -> None:
        self.managers = Managers()
        super().__init__(seed)
        self.consensus.delay = self.managers.commit
        self.checker.has_slow_commits = True

    def _new_agents(self) -> Sequence[SimAgent]:
        agent = partial(QueueingAgent, managers=self.managers)
        return [self._new_agent(number, agent) for number in range(1, self.rng.randint(*NODES) + 1)]

    def _services(self) -> list[ServiceSpec]:
        return [
            a_service_spec(f"s{number}", image="web:1", replicas=len(self.agents) // 2, networks=networks)
            for number, networks in enumerate([(), (), ("front",)])
        ]

    def _lead(self, *, after_outage: bool = False) -> None:
        context = contextvars.copy_context()
        context.run(HOST.set, self.managers.leader)
        context.run(super()._lead, after_outage=after_outage)

    async def _scenario(self) -> None:
        await asyncio.sleep(self.rng.uniform(0.0, 10.0))  # the first tasks may still be starting
        await self._overload()
        self._trace("the load ends")
        await self._converge(SETTLE_SECONDS)
        self.report.timeouts = self.managers.timeouts
        await asyncio.sleep(CALM_SECONDS)
        worker, *others = self.rng.sample(list(self.agents.values()), len(self.agents))
        await self._lose([worker], hold_seconds=0.0)
        zone = others[: len(others) // self.rng.choice([2, 3])]
        await self._lose(zone, hold_seconds=ZONE_HOLD_SECONDS if len(zone) > 5 else 0.0)

    # -- load

    async def _overload(self) -> None:
        loads = [self._busy_leader, self._busy_managers, self._busy_follower, self._slow_disk, self._starved_agents]
        for load in self.rng.sample(loads, self.rng.randint(1, 3)):
            self._count(load.__name__.strip("_"))
            load()
        ends = self.clock.now() + self.rng.uniform(*LOAD_SECONDS)
        while self.clock.now() < ends:
            event = self.rng.choice([self._stall, self._election, self._rollout])
            self._count(event.__name__.strip("_"))
            await event()
            await asyncio.sleep(min(self.rng.uniform(5.0, 30.0), ends - self.clock.now()))
        self.managers.disk_seconds = 0.0
        for machine in self.managers.machines:
            machine.speed = 1.0
        self._starve_agents(0.0)

    def _count(self, fault: str) -> None:
        self.report.faults[fault] += 1
        self._trace(fault)

    def _busy_leader(self) -> None:
        self.managers.leader.speed = self.rng.choice(SPEEDS)

    def _busy_follower(self) -> None:
        self.managers.machines[1].speed = self.rng.choice(SPEEDS)

    def _busy_managers(self) -> None:
        for machine in self.managers.machines:
            machine.speed = self.rng.choice(SPEEDS)

    def _slow_disk(self) -> None:
        self.managers.disk_seconds = self.rng.uniform(0.5, 4.0)

    def _starved_agents(self) -> None:
        self._starve_agents(self.rng.uniform(3.0, 20.0))

    def _starve_agents(self, seconds: float) -> None:
        for agent in self.agents.values():
            assert isinstance(agent, QueueingAgent)
            agent.starved_seconds = seconds

    async def _stall(self) -> None:
        await self.managers.leader.stall(self.rng.uniform(1.0, 8.0))

    async def _election(self) -> None:
        self.managers.elect(self.rng)
        await self._leader_change()

    async def _rollout(self) -> None:
        service = self.rng.choice(list(self.store.view.services()))
        await self._respecify(service.id, self._with_image(service.spec, f"web:{self.rng.randint(2, 9)}"))

    # -- dead nodes

    async def _lose(self, agents: Sequence[SimAgent], *, hold_seconds: float) -> None:
        """Cut the nodes' power; they must be marked down neither faster nor slower than stated, and be replaced."""
        self._count("lost_zone" if len(agents) > 1 else "lost_worker")
        for agent in agents:
            agent.cut_power()
        due_at = self.clock.now() + grace_seconds(0.5) + hold_seconds
        ends = due_at + max(0.0, len(agents) / EVICTIONS_PER_SECOND - 1) + SLACK_SECONDS
        while True:
            down, now = sum(is_lost(self.store.view.node(agent.node_id)) for agent in agents), self.clock.now()
            begun_seconds = now - (due_at - 0.5 - SLACK_SECONDS)  # the last heartbeat may be a period old
            if down > (EVICTIONS_PER_SECOND * (1 + begun_seconds) if begun_seconds > 0 else 0):
                raise InvariantBroken(f"{down} nodes are down {now - due_at:.1f} s after the first were due")
            if down == len(agents):
                break
            if now > ends:
                raise InvariantBroken(f"only {down} of {len(agents)} dead nodes are down {now - due_at:.1f} s late")
            await asyncio.sleep(0.1)
        await self._converge(REPLACE_SECONDS)
