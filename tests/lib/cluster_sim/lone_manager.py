"""A simulated cluster whose only manager goes away, and comes back with another network card."""

import asyncio
from collections.abc import Callable

from lib.cluster_sim.agent import SimAgent
from lib.cluster_sim.simulation import Simulation
from lib.managers.features import create_service
from lib.specs.builders import a_cluster, a_service_spec

from pyswarm.manager.store.changes import Create

REPLICAS = 7

STALE_SECONDS = (23.0, 53.0)
"""How long after its loss a node's kernel may send to the card that is gone (arp(7))."""


class LoneManager(Simulation):
    async def start(self) -> None:
        await self.writer.write([Create(a_cluster(version=0)), *(Create(a.node) for a in self.agents.values())])
        self._lead()
        for agent in self.agents.values():
            agent.boot()
        spec = a_service_spec("db", image="web:1", replicas=REPLICAS)
        await self._write(lambda seen: create_service(seen, spec, new_id=self.entropy.new_id))
        await self.until(lambda: len(self.running()) == REPLICAS, seconds=30)

    def running(self) -> dict[str, str]:
        """Return the node of each task whose container runs."""
        return {id: a.node_id for a in self.agents.values() for id, held in a.tasks.items() if held.is_running}

    async def lose_manager(self, seconds: float) -> None:
        """Its machine is gone for so long; nodes reach it only once their kernels ask who has its address."""
        self.consensus.lose_leadership()
        await self._stop_leading()
        lost_at = self.clock.now()
        for agent in self.agents.values():
            agent.cut_off()
            asyncio.get_running_loop().call_at(lost_at + max(seconds, self.rng.uniform(*STALE_SECONDS)), _reach, agent)
        await asyncio.sleep(seconds)
        self.consensus.lead_again()
        self._lead(after_outage=True)

    async def pass_time(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def until(self, holds: Callable[[], bool], *, seconds: float) -> float:
        began = self.clock.now()
        while not holds():
            assert self.clock.now() < began + seconds
            await asyncio.sleep(0.1)
        return self.clock.now() - began

    async def stop(self) -> None:
        for agent in self.agents.values():
            agent.cut_power()
        await self._stop_leading()


def _reach(agent: SimAgent) -> None:
    if agent.is_on:
        agent.recover()
