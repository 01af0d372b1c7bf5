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

from pyswarm.agent_runtime.bundle.build import limits_of
from pyswarm.agent_runtime.container.record import Record
from pyswarm.agent_runtime.kernel import cgroup_usage
from pyswarm.agent_runtime.kernel.cgroup_limits import DEFAULT_PIDS
from pyswarm.agent_runtime.kernel.cgroup_usage import Usage, UsageFiles
from pyswarm.proto.v1 import runtime_pb2 as pb

READ_AGAIN = 32
"""How many idle containers are reread on each call. On a node with no more than this, no reading is ever stale."""
_WORTH_A_THREAD = 256
"""One more reader thread is used for every so many containers, up to the number of CPUs."""


@dataclass(frozen=True)
class _Known:
    """One reading of a container. `clock` was its CPU time then; `reading` is a sequence number."""

    record: Record
    clock: bytes
    reading: int
    stats: pb.ContainerStats


class UsageCounts:
    """Use it inside the event loop."""

    def __init__(self, files: UsageFiles) -> None:
        self._files = files
        self._known: dict[str, _Known] = {}
        self._readings = 0

    async def read(self, asked: Sequence[Record], running: Sequence[Record]) -> dict[str, pb.ContainerStats]:
        """Return the stats of the `requested` containers by ID; do not modify them. `running`: all running
        containers.
        """
        self._readings += 1
        threads = min(len(os.sched_getaffinity(0)), 1 + len(asked) // _WORTH_A_THREAD)
        read = partial(self._read, before=self._known, reading=self._readings, most_again=READ_AGAIN // threads)
        parts = await asyncio.gather(*(asyncio.to_thread(read, asked[part::threads]) for part in range(threads)))
        fresh = {name: known for part in parts for name, known in part.items()}
        known = self._known | fresh
        self._known = {record.id: known[record.id] for record in running if record.id in known}
        return {name: each.stats for name, each in fresh.items()}

    def _read(
        self, asked: Sequence[Record], *, before: Mapping[str, _Known], reading: int, most_again: int
    ) -> dict[str, _Known]:
        clocks = cgroup_usage.read_clocks(self._files, [record.id for record in asked])
        found: dict[str, _Known] = {}
        ran: list[tuple[Record, bytes]] = []
        for record, clock in zip(asked, clocks, strict=True):
            known = before.get(record.id)
            # A record is replaced by another one when anything about its container changes.
            if known is not None and known.record is record and known.clock == clock:
                found[record.id] = known
            else:
                ran.append((record, clock))
        oldest = heapq.nsmallest(most_again, found.values(), key=lambda known: known.reading)
        again = ran + [(known.record, known.clock) for known in oldest]
        usages = cgroup_usage.read_usages(self._files, [(record.id, clock) for record, clock in again])
        networks = cgroup_usage.read_networks([record.process.pid if record.process else 0 for record, _ in again])
        for (record, clock), usage, network in zip(again, usages, networks, strict=True):
            found[record.id] = _Known(record, clock, reading, _to_message(record, usage, network))
        return found


def _to_message(record: Record, usage: Usage, network: tuple[int, int]) -> pb.ContainerStats:
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    limits = limits_of(record.present_limits)
    return pb.ContainerStats(
        id=record.id,
        cpu_ns=usage.cpu,
        cpu_user_ns=usage.cpu_user,
        cpu_system_ns=usage.cpu_system,
        throttled_periods=usage.throttled_periods,
        throttled_ns=usage.throttled,
        memory_bytes=max(0, usage.memory - usage.memory_inactive),
        memory_cache_bytes=usage.memory_inactive,
        memory_limit_bytes=min(limits.memory_bytes or machine, machine),
        oom_kills=record.oom_kills,
        pids=usage.pids,
        pids_limit=limits.pids or DEFAULT_PIDS,
        block_read_bytes=usage.read,
        block_written_bytes=usage.written,
        net_received_bytes=network[0],
        net_sent_bytes=network[1],
    )
