"""The pools and devices of a simulated cluster's nodes: they run the jobs that the dispatcher sends, and report."""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from lib.cluster_sim.agent import SimAgent
from lib.fakes.pool import FakePool, Writes
from lib.worlds.sync_world import SyncWorld

from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.features.volumes.cluster.arbitration import arbitrate
from pyswarm.manager.features.volumes.reports import VolumeReportsServicer
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.volumes import ManagedVolume
from pyswarm.proto.v1.volume_jobs_pb2 import ArbitrationRequest, DeviceOrder, VolumeJob, VolumeJobResult

POLL_SECONDS = 1.0


class SimStorage(SyncWorld):
    """Uses only the nodes' side of a `SyncWorld`. The simulation's leader makes all decisions."""

    def __init__(self, store: Store, agents: Mapping[str, SimAgent]) -> None:
        super().__init__()
        self._store, self._agents = store, agents
        self._backups: dict[str, list[Writes]] = {}
        self._requests: list[ArbitrationRequest] = []
        self.pools = {id: FakePool(partial(self._connect, id), self._backups) for id in agents}
        self.jobs = dict.fromkeys(agents, ())
        self.results = {id: {} for id in agents}
        self._woken = set(agents)

    async def serve(self, leader: Callable[[], VolumeReportsServicer | None]) -> None:
        while True:
            await asyncio.sleep(POLL_SECONDS)
            for agent in self._agents.values():
                if agent.is_on and self._store.view.count("volume") and (servicer := leader()):
                    with suppress(SwarmError):  # the node reports again in the next round
                        await self._run_jobs(agent, servicer)

    def has_copy(self, volume: ManagedVolume, node_ids: Collection[str]) -> bool:
        """Whether one of these nodes or the backup target has the volume's data, however old."""
        in_pools = filter(None, (self.pools[id].volumes.get(volume.id) for id in node_ids))
        devices = (device for id in node_ids for device in self.devices[id].values())
        return (
            any(stored.copies or stored.replica for stored in in_pools)
            or any(device.volume_id == volume.id and device.mirror for device in devices)
            or any(volume.name in repository for repository in self._backups)
        )

    def blocked_volumes(self, node_id: str) -> set[str]:
        """Return the names of the volumes whose writes wait for a dead standby, until the managers release them."""
        jobs = (job for job in self.jobs[node_id] if job.order.role == DeviceOrder.PRIMARY)
        return {j.volumes[0].name for j in jobs if j.order.device.is_in_sync and not self._agents[j.peer_node_id].is_on}

    def time_on(self, node_id: str) -> float:
        return asyncio.get_running_loop().time()

    def run_job(self, node_id: str, job: VolumeJob) -> VolumeJobResult | None:
        """A `FakePool` dates its first backup 0, which the managers take as unknown."""
        result = super().run_job(node_id, job)
        for volume in result.volumes if result else ():
            for backup in volume.backups:
                backup.created_at = self.time_on(node_id)
        return result

    def ask(self, node_id: str, kind: Any, *, name: str = "pg", **fields: int) -> None:
        """The fake devices cannot wait, so a refusal is raised at once, and the request is sent after the job."""
        request = ArbitrationRequest(kind=kind, volume_id=self.volume(name).id, **fields)
        if arbitrate(self.snapshot, node_id, request, now=self.time_on(node_id)).changes:
            self._requests.append(request)

    async def _run_jobs(self, agent: SimAgent, servicer: VolumeReportsServicer) -> None:
        id, self.snapshot, self._requests = agent.node_id, self._store.view, []
        self.dead = {other.node_id for other in self._agents.values() if not other.is_on}
        self.jobs[id] = tuple(VolumeJob.FromString(n.content) for n in agent.needs.values() if n.kind == "volume_job")
        earlier, self.results[id] = self.results[id], {}
        for job in self.jobs[id]:
            agent.images.update(filter(agent.can_pull, job.images))
            if job.action in (VolumeJob.REPLICATE, VolumeJob.SYNC):
                self.run_job(id, job)
            elif job.action != VolumeJob.SERVE and (result := earlier.get(job.id) or self.run_job(id, job)):
                self.results[id][job.id] = result
        set_caller(Caller(node_id=id))
        for request in self._requests:
            await servicer.ArbitrateDevice(request, None)
        for result in self.results[id].values():
            await servicer.ReportVolumeJob(result, None)
        await servicer.ReportPool(self.report(id), None)
