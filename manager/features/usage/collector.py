"""The leader's in-memory usage data: each node's latest sample, summed for the history and on request.

Receiving a sample only stores its bytes. One summary serves all readers for a time that grows with its cost, so that
summing takes a bounded share of a core however many clients watch.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.common.usage_rows import SAMPLE_BYTES_MAX, TaskRow, sample_period_seconds, unpack_columns
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.features.usage.history import STEP_SECONDS, History
from pyswarm.manager.features.usage.oom_kills import OomKillCounter
from pyswarm.manager.features.usage.port import MeanUsage
from pyswarm.manager.features.usage.samples import RECENT_PERIODS, EvaluationTime, ReceivedSample, Sample, decode_sample
from pyswarm.manager.features.usage.summary import ServiceSummary, Steps, Summary, summarize
from pyswarm.manager.store.store import Store
from pyswarm.manager.time_slices import run_sliced
from pyswarm.proto.errors import Unavailable

log = get_logger(__name__)

REUSE_SECONDS_PER_TASK: Final = 0.0001
"""How long a summary is reused, up to one sample period: 15 s for 150,000 tasks, negligible in a small cluster."""


class LeaderUsage:
    """Holds the collector of the current term. Implements `UsageSource`."""

    def __init__(self) -> None:
        self._collector: UsageCollector | None = None

    def begin_term(self, dispatcher: Dispatcher, clock: Clock) -> "UsageCollector":
        self._collector = UsageCollector(
            store=dispatcher.store, clock=clock, heartbeat_period_seconds=lambda: dispatcher.nodes.period_seconds
        )
        dispatcher.on_usage = self._collector.receive
        return self._collector

    def end_term(self) -> None:
        self._collector = None

    @property
    def collector(self) -> "UsageCollector":
        """Raises Unavailable unless this manager leads."""
        if self._collector is None:
            raise Unavailable("this manager is not currently the leader", remedy="Try again in a moment.")
        return self._collector

    def sample_of(self, node_id: str) -> Sample | None:
        return None if self._collector is None else self._collector.sample_of(node_id)

    async def mean_usage(self, service_id: str) -> Mapping[str, MeanUsage]:
        return await self.collector.mean_usage(service_id)


class UsageCollector:
    """Lives for one term of leadership."""

    def __init__(self, *, store: Store, clock: Clock, heartbeat_period_seconds: Callable[[], float]) -> None:
        self.history = History()
        self.oom_kills = OomKillCounter()
        self._store = store
        self._clock = clock
        self._heartbeat_period_seconds = heartbeat_period_seconds
        self._started_at = clock.monotonic()
        self._samples: dict[str, ReceivedSample] = {}
        self._summary: Summary | None = None
        self._summing = asyncio.Lock()
        self._invalid_node_ids: set[str] = set()

    def receive(self, node_id: str, packed: bytes) -> None:
        """Store a node's serialized `NodeSample`. An oversized one is stored as b"", which counts as malformed."""
        self._samples[node_id] = ReceivedSample(
            packed if len(packed) <= SAMPLE_BYTES_MAX else b"", self._clock.monotonic()
        )

    def sample_of(self, node_id: str) -> Sample | None:
        """Return a node's sample if it is recent and valid. Thread-safe."""
        received = self._samples.get(node_id)
        recent_seconds = RECENT_PERIODS * sample_period_seconds(self._heartbeat_period_seconds())
        if received is None or self._clock.monotonic() - received.at > recent_seconds:
            return None
        return decode_sample(received.packed)

    async def run(self) -> None:
        """Record the history until cancelled."""
        while True:
            await asyncio.sleep(STEP_SECONDS)
            summary = await self.summary()
            await run_sliced(self.history.record(self._store.view, summary), self._clock)
            nodes = self._store.view.tables.of("node")
            self._samples = {id: received for id, received in self._samples.items() if id in nodes}

    async def summary(self) -> Summary:
        async with self._summing:
            snapshot, now = self._store.view, self._clock.monotonic()
            period_seconds = sample_period_seconds(self._heartbeat_period_seconds())
            reuse_seconds = min(snapshot.count("task") * REUSE_SECONDS_PER_TASK, period_seconds)
            if self._summary is None or now - self._summary.moment.monotonic >= reuse_seconds:
                self._summary = None  # free the old summary first, or two would be in memory
                moment = EvaluationTime(self._clock.now(), now, now - self._started_at, period_seconds)
                summary = await run_sliced(summarize(snapshot, self._samples, moment), self._clock)
                await run_sliced(self.oom_kills.count(snapshot, summary), self._clock)
                for node_id in summary.invalid_node_ids - self._invalid_node_ids:
                    log.warning("ignoring a node's usage samples: they are malformed or too large", node=node_id)
                self._summary, self._invalid_node_ids = summary, summary.invalid_node_ids
            return self._summary

    async def mean_usage(self, service_id: str) -> Mapping[str, MeanUsage]:
        service = (await self.summary()).services.get(service_id)
        return {} if service is None else await run_sliced(_means(service), self._clock)


def _means(service: ServiceSummary) -> Steps[dict[str, MeanUsage]]:
    means = {}
    for start, rows in service.chunks():
        columns = unpack_columns(rows)
        for index, row in enumerate(map(TaskRow, *columns.values()), start):
            means[service.sampled[index].id] = MeanUsage(
                cpu_cores=row.mean_cpu_cores,
                memory_bytes=int(row.mean_memory_bytes),
                cpu_pressure=min(row.mean_cpu_pressure, 1.0) if row.has_pressure else None,
                latest_cpu_cores=row.cpu_cores,
            )
        yield
    return means
