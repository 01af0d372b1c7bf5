"""`container stats` and `container top`: containers' resource usage and processes, as messages."""

import asyncio
import os
from collections.abc import Sequence
from contextlib import suppress

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.lifecycle import Request, action_for
from pyswarm.agent_runtime.container.mounts.limited_layer import LimitedLayer
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.container.stats.usage_cache import UsageCache
from pyswarm.agent_runtime.kernel.cgroups import usage as cgroup_usage
from pyswarm.agent_runtime.kernel.cgroups.manager import Cgroups
from pyswarm.agent_runtime.kernel.cgroups.usage_details import read_details
from pyswarm.agent_runtime.kernel.process_table import read_processes, user_name
from pyswarm.common.clock import Clock
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.v1 import runtime_pb2 as pb


class StatsCollector:
    """Collects containers' statistics. Call its methods only from the event loop."""

    def __init__(self, inventory: Inventory, cgroups: Cgroups, clock: Clock) -> None:
        self._inventory = inventory
        self._cgroups = cgroups
        self._clock = clock
        self._files = cgroup_usage.UsageFiles.of(cgroups)
        self._usage_cache = UsageCache(self._files)

    async def usage(self, ids: Sequence[str], *, pressure: bool, details: bool = False) -> pb.GetStatsResponse:
        """Return the usage of these containers, or of all running ones if `ids` is empty. A stopped one has zero usage.

        `pressure`: include pressure stall information; `details`: include the breakdown of the totals. Raises NotFound.
        """
        running = self._inventory.running()
        records = [self._inventory.record(name) for name in ids] if ids else running
        alive = [record for record in records if record.is_alive]
        read_at = self._clock.now()
        usages = await self._usage_cache.read(alive, running)
        pressures = await asyncio.to_thread(self._read_pressures, alive) if pressure else {}
        detailed = await asyncio.to_thread(self._read_details, alive) if details else {}
        response = pb.GetStatsResponse()
        for record in records:
            response.stats.append(usages.get(record.id) or pb.ContainerStats(id=record.id))
            stats = response.stats[-1]
            stats.read_at = read_at
            if record.config.layer_limit_bytes and (entry := self._inventory.find(record.id)):
                with suppress(FileNotFoundError):  # it is being created or removed
                    stats.layer.CopyFrom(LimitedLayer(entry.directory, record).usage())
            if record.id in detailed:
                stats.details.CopyFrom(detailed[record.id])
                # Without counters per device, the totals count as one device.
                if not stats.details.devices and (stats.block_read_bytes or stats.block_written_bytes):
                    stats.details.devices.add(
                        read_bytes=stats.block_read_bytes, written_bytes=stats.block_written_bytes
                    )
            for kind, stalls in pressures.get(record.id, {}).items():
                getattr(stats, f"{kind}_pressure").CopyFrom(_pressure(stalls))
        return response

    def _read_pressures(self, records: Sequence[ContainerRecord]) -> dict[str, dict[str, cgroup_usage.Pressure]]:
        names = [record.id for record in records]
        return dict(zip(names, cgroup_usage.read_pressures(self._files, names), strict=True))

    def _read_details(self, records: Sequence[ContainerRecord]) -> dict[str, pb.StatsDetails]:
        return {record.id: read_details(self._cgroups, record.id, _pid_in_own_network(record)) for record in records}

    async def top(self, container_id: str) -> pb.TopContainerResponse:
        action_for(self._inventory.record(container_id), Request.CHECK)
        memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        rows = await asyncio.to_thread(self._read_processes, container_id)
        return pb.TopContainerResponse(processes=rows, machine_memory_bytes=memory_bytes)

    def _read_processes(self, container_id: str) -> list[pb.ProcessRow]:
        processes = read_processes(self._cgroups.processes(container_id))
        users = {uid: user_name(uid) for uid in {process.uid for process in processes}}
        for process in processes:
            process.user = users[process.uid]
        return processes


def _pid_in_own_network(record: ContainerRecord) -> int | None:
    return None if record.process is None or record.config.network_namespace == HOST else record.process.pid


def _pressure(pressure: cgroup_usage.Pressure) -> pb.Pressure:
    some, full = pressure.some, pressure.full
    return pb.Pressure(
        some_avg10=some[0],
        some_avg60=some[1],
        some_avg300=some[2],
        some_total_us=pressure.some_total,
        full_avg10=full[0],
        full_avg60=full[1],
        full_avg300=full[2],
        full_total_us=pressure.full_total,
    )
