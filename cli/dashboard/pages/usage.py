"""Resource usage as table cells, meters and chart cards. A missing sample is shown as a dash with its reason."""

from collections.abc import Sequence
from typing import Final

import htpy as h
from msgspec import Struct

from pyswarm.cli.dashboard.pages import figures
from pyswarm.cli.dashboard.pages.charts import Series, Unit, meter, plot
from pyswarm.cli.dashboard.pages.components import failure, no_sample
from pyswarm.cli.dashboard.records import Result, TaskCounts, Usage
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1 import usage_pb2 as pb

_MISSING_REASONS: Final = {
    pb.MISSING_REASON_PENDING: "Waiting for the first sample",
    pb.MISSING_REASON_NODE_DOWN: "No sample: the node is not ready",
    pb.MISSING_REASON_DOCKER_ENGINE: "No sample: the node uses Docker Engine",
}


class Gauge(Struct, frozen=True):
    """One resource of a node. `used` is None without a sample."""

    used: float | None
    total: float
    reserved: float = 0.0

    @property
    def ratio(self) -> float | None:
        return self.used / self.total if self.used is not None and self.total > 0 else None

    @property
    def reserved_ratio(self) -> float:
        return self.reserved / self.total if self.total > 0 else 0.0


class NodeGauges(Struct, frozen=True):
    cpu: Gauge
    memory: Gauge
    disk: Gauge
    missing_reason: str


def latest(result: Result[Usage]) -> Usage:
    """Return the usage, or empty usage if the refresh failed, so that stale numbers do not look current."""
    return Usage() if result.error or result.value is None else result.value


def usage_failure(result: Result[Usage]) -> h.Node:
    return failure("Could not load resource usage.", result.error)


def missing_reason(sample: pb.NodeUsage | pb.TaskUsage | None) -> str:
    return _MISSING_REASONS.get(sample.missing_reason if sample else pb.MISSING_REASON_NONE, "No recent sample")


def measured(sample: pb.ServiceUsage | pb.TaskUsage | None) -> pb.ResourceUsage | None:
    return sample.usage if sample is not None and sample.HasField("usage") else None


def usage_cells(sample: pb.ServiceUsage | pb.TaskUsage | None) -> list[h.Node]:
    """Return the cells for CPU and memory."""
    usage = measured(sample)
    if usage is None:
        return [no_sample(missing_reason(sample)) if isinstance(sample, pb.TaskUsage) else no_sample()] * 2
    texts = [figures.cores(usage.cpu_cores), figures.memory(usage.memory_bytes)]
    if isinstance(sample, pb.ServiceUsage) and sample.sampled_tasks < sample.running_tasks:
        return [h.span(title=sampled_share(sample))[f"≥ {text}"] for text in texts]
    return [*texts]


def sampled_share(sample: pb.ServiceUsage) -> str:
    return f"{sample.sampled_tasks:,} of {sample.running_tasks:,} tasks have a recent sample"


def node_gauges(node: Node, tasks: TaskCounts, usage: Usage) -> NodeGauges:
    sample, total = usage.nodes.get(node.id), node.description.resources
    used = sample.usage if sample is not None and sample.HasField("usage") else None
    # The leader's sums include the tasks of stacks that the viewer may not see.
    reserved_cores = sample.cpu_reserved_cores if sample else tasks.reserved_nano_cpus / 1e9
    reserved_bytes = sample.memory_reserved_bytes if sample else tasks.reserved_memory_bytes
    return NodeGauges(
        Gauge(used.cpu_cores if used else None, total.nano_cpus / 1e9, reserved_cores),
        Gauge(used.memory_bytes if used else None, total.memory_bytes, reserved_bytes),
        Gauge(used.disk.used_bytes, used.disk.total_bytes) if used and used.HasField("disk") else Gauge(None, 0),
        missing_reason(sample),
    )


def gauge_bar(gauge: Gauge, reason: str) -> h.Node:
    """Return a meter followed by its percentage."""
    title = f"{figures.percent(gauge.reserved_ratio)} reserved" if gauge.reserved else None
    return h.span(".gauge", title=title)[
        meter(gauge.ratio, reserved_ratio=gauge.reserved_ratio),
        no_sample(reason) if gauge.ratio is None else figures.percent(gauge.ratio),
    ]


def gauge_legend() -> h.Node:
    return h.p(".footnote")["Bars show usage; ", h.i(".tick"), " marks what is reserved"]


def tile(label: str, value: h.Node, note: h.Node = None, body: h.Node = None, *, url: str = "") -> h.Node:
    """Return a card with one large figure."""
    element = h.a(".card.tile", href=url) if url else h.section(".card.tile")
    return element[h.h2[label], h.p(".figure")[h.strong[value], " ", h.span(".muted")[note]], body]


def history_plot(
    result: Result[pb.GetUsageHistoryResponse],
    unit: Unit,
    *,
    now: float,
    deploys: Sequence[float] = (),
    capacity: float = 0.0,
) -> h.Node:
    """Return the chart for the single service or node in a history query's result."""
    history = result.value
    if history is None:
        return h.p(".plot-empty", title=result.error or None)["No history available" if result.error else "Loading…"]
    series = next(iter([*history.services, *history.nodes]), pb.UsageSeries())
    values = {"cores": series.cpu_cores, "bytes": series.memory_bytes, "tasks": series.running_tasks}[unit]
    return plot(Series(history.times, values, history.step_seconds), unit, now=now, deploys=deploys, capacity=capacity)
