"""Cache of running containers' resource usage, which avoids rereading the cgroups of idle containers.

Reading all counters of one container takes the kernel a tenth of a millisecond, and most containers on a full node are
idle at any time. If a container's CPU time is unchanged, it has not run, so its counters are unchanged too, except for
outside effects such as memory reclaim. Each call therefore rereads the containers that ran, plus the idle ones with the
oldest readings.
"""

import asyncio
import heapq
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from pyswarm.agent_runtime.bundle.spec_inputs import limits_of
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.kernel.cgroups import usage as cgroup_usage
from pyswarm.agent_runtime.kernel.cgroups.limits import DEFAULT_PIDS
from pyswarm.agent_runtime.kernel.cgroups.usage import Usage, UsageFiles
from pyswarm.proto.v1 import runtime_pb2 as pb

IDLE_REFRESH_COUNT = 32
"""How many idle containers are reread on each call. On a node with no more than this, no reading is ever stale."""
_CONTAINERS_PER_THREAD = 256
"""The number of containers per reader thread. There are at most as many threads as CPUs."""


@dataclass(frozen=True)
class _CachedUsage:
    """One reading of a container. `clock` was its CPU time then; `reading` is a sequence number."""

    record: ContainerRecord
    clock: bytes
    reading: int
    stats: pb.ContainerStats


class UsageCache:
    """Caches the usage of running containers. Call its methods only from the event loop."""

    def __init__(self, files: UsageFiles) -> None:
        self._files = files
        self._cache: dict[str, _CachedUsage] = {}
        self._readings = 0

    async def read(
        self, requested: Sequence[ContainerRecord], running: Sequence[ContainerRecord]
    ) -> dict[str, pb.ContainerStats]:
        """Return the `requested` containers' stats by ID; do not modify them. Only `running` ones stay cached."""
        self._readings += 1
        threads = min(len(os.sched_getaffinity(0)), 1 + len(requested) // _CONTAINERS_PER_THREAD)
        read = partial(
            self._read, cache=self._cache, reading=self._readings, refresh_count=IDLE_REFRESH_COUNT // threads
        )
        parts = await asyncio.gather(*(asyncio.to_thread(read, requested[part::threads]) for part in range(threads)))
        fresh = {name: usage for part in parts for name, usage in part.items()}
        merged = self._cache | fresh
        self._cache = {record.id: merged[record.id] for record in running if record.id in merged}
        return {name: entry.stats for name, entry in fresh.items()}

    def _read(
        self,
        requested: Sequence[ContainerRecord],
        *,
        cache: Mapping[str, _CachedUsage],
        reading: int,
        refresh_count: int,
    ) -> dict[str, _CachedUsage]:
        clocks = cgroup_usage.read_clocks(self._files, [record.id for record in requested])
        usage_by_id: dict[str, _CachedUsage] = {}
        active: list[tuple[ContainerRecord, bytes]] = []
        for record, clock in zip(requested, clocks, strict=True):
            cached = cache.get(record.id)
            # A record is replaced by another one when anything about its container changes.
            if cached is not None and cached.record is record and cached.clock == clock:
                usage_by_id[record.id] = cached
            else:
                active.append((record, clock))
        oldest = heapq.nsmallest(refresh_count, usage_by_id.values(), key=lambda cached: cached.reading)
        to_read = active + [(cached.record, cached.clock) for cached in oldest]
        usages = cgroup_usage.read_usages(self._files, [(record.id, clock) for record, clock in to_read])
        networks = cgroup_usage.read_networks([record.process.pid if record.process else 0 for record, _ in to_read])
        for (record, clock), usage, network in zip(to_read, usages, networks, strict=True):
            usage_by_id[record.id] = _CachedUsage(record, clock, reading, _to_message(record, usage, network))
        return usage_by_id


def _to_message(record: ContainerRecord, usage: Usage, network: tuple[int, int]) -> pb.ContainerStats:
    host_memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    limits = limits_of(record.current_limits)
    return pb.ContainerStats(
        id=record.id,
        cpu_ns=usage.cpu,
        cpu_user_ns=usage.cpu_user,
        cpu_system_ns=usage.cpu_system,
        throttled_periods=usage.throttled_periods,
        throttled_ns=usage.throttled,
        memory_bytes=max(0, usage.memory - usage.memory_inactive),
        memory_cache_bytes=usage.memory_inactive,
        memory_limit_bytes=min(limits.memory_bytes or host_memory, host_memory),
        oom_kills=record.oom_kills,
        pids=usage.pids,
        pids_limit=limits.pids or DEFAULT_PIDS,
        block_read_bytes=usage.read,
        block_written_bytes=usage.written,
        net_received_bytes=network[0],
        net_sent_bytes=network[1],
    )
