"""Join the nodes' samples with the store's tasks, and sum them by service and node (pure).

The join starts from the tasks that the store has on each node, so a sample counts only for its own node's running
tasks. Rows stay packed. Long functions are `Steps`: generators that yield wherever the caller may pause them.
"""

from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass, field
from operator import add
from typing import Final, NamedTuple, TypeAlias, TypeVar

from pyswarm.common.usage_rows import ROW_BYTES, TaskRow, unpack_columns
from pyswarm.manager.features.usage.samples import (
    EvaluationTime,
    ReceivedSample,
    Sample,
    decode_sample,
    is_usable,
    why_node_is_missing,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.spec import reservations_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import usage_pb2 as pb
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet
from pyswarm.proto.v1.types_pb2 import LayerUsage

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]

TASKS_PER_STEP: Final = 500

_RUNNING, _COMPLETE = TaskState.RUNNING, TaskState.COMPLETE
_NO_SAMPLE: Final = Sample(pb.MachineUsage(), 0.0, {}, b"")


@dataclass(slots=True)
class ServiceSummary:
    """`rows` has the packed row of each task in `sampled`; `missing` has the other running tasks."""

    sampled: list[Task] = field(default_factory=list)
    rows: bytearray = field(default_factory=bytearray)
    missing: list[Task] = field(default_factory=list)
    total: TaskRow = field(default_factory=TaskRow)
    """The sums of the rows. A limit is 0 unless every row has one."""
    reservations: dict[int, tuple[int, int]] = field(default_factory=dict)
    """The nano-CPUs and bytes that a task reserves, by spec version."""
    layers: dict[str, LayerUsage] = field(default_factory=dict)
    """The writable layers of the tasks in `sampled` that have a limit, by task id."""

    @property
    def running_tasks(self) -> int:
        return len(self.sampled) + len(self.missing)

    def chunks(self) -> Iterator[tuple[int, bytearray]]:
        """Yield the rows in chunks of up to `TASKS_PER_STEP`, each with the index of its first task."""
        for start in range(0, len(self.sampled), TASKS_PER_STEP):
            yield start, self.rows[start * ROW_BYTES : (start + TASKS_PER_STEP) * ROW_BYTES]


class NodeSummary(NamedTuple):
    machine: pb.MachineUsage | None
    missing_reason: pb.MissingReason.ValueType
    mean_cpu_cores: float
    running_tasks: int
    reserved_nano_cpus: int
    reserved_memory_bytes: int
    restarting_containers: tuple[pb.RestartingContainer, ...] = ()
    kept_files: tuple[KeptFileSet, ...] = ()
    uses_docker_engine: bool = False


@dataclass(slots=True)
class Summary:
    """Not changed once `summarize` has returned it. A service without tasks has no entry."""

    moment: EvaluationTime
    services: dict[str, ServiceSummary] = field(default_factory=dict)
    nodes: dict[str, NodeSummary] = field(default_factory=dict)
    invalid_node_ids: set[str] = field(default_factory=set)
    """The nodes whose latest sample is malformed."""

    def why_missing(self, task: Task) -> pb.MissingReason.ValueType:
        """Return why a task in `ServiceSummary.missing` has no sample."""
        node = self.nodes[task.node_id]
        if node.missing_reason:
            return node.missing_reason
        if node.uses_docker_engine:
            return pb.MISSING_REASON_DOCKER_ENGINE
        # A rate needs two readings, and the sample then waits for a heartbeat.
        is_new = self.moment.wall - task.status.running_at <= self.moment.recent_seconds
        return pb.MISSING_REASON_PENDING if is_new else pb.MISSING_REASON_STALE


def summarize(snapshot: Snapshot, samples: Mapping[str, ReceivedSample], moment: EvaluationTime) -> Steps[Summary]:
    summary = Summary(moment)
    for node in snapshot.tables.of("node").values():
        _add_node(summary, snapshot, node, samples.get(node.id))
        yield
    for service in summary.services.values():
        service.total = yield from _sum_rows(service)
    return summary


def _add_node(summary: Summary, snapshot: Snapshot, node: Node, received: ReceivedSample | None) -> None:
    sample = None
    if received is not None and is_usable(node, received, summary.moment):
        sample = decode_sample(received.packed)
        if sample is None:
            summary.invalid_node_ids.add(node.id)
    counts = _add_tasks(summary.services, snapshot, node.id, sample or _NO_SAMPLE)
    if sample is None:
        summary.nodes[node.id] = NodeSummary(None, why_node_is_missing(node, received, summary.moment), 0.0, *counts)
    else:
        reported = (sample.restarting_containers, sample.kept_files, bool(node.description.runtime))
        summary.nodes[node.id] = NodeSummary(
            sample.machine, pb.MISSING_REASON_NONE, sample.mean_cpu_cores, *counts, *reported
        )


def _add_tasks(
    services: dict[str, ServiceSummary], snapshot: Snapshot, node_id: str, sample: Sample
) -> tuple[int, int, int]:
    """Add a node's tasks to their services. Return how many run, and the nano-CPUs and bytes that all reserve."""
    tasks, offsets, rows, layers = snapshot.tables.of("task"), sample.offsets, sample.rows, sample.layers
    running = nano_cpus = memory_bytes = 0
    for task_id in snapshot.ids_by(Task, "node", node_id):
        task: Task = tasks[task_id]
        state = task.status.state
        if state > _RUNNING:
            continue
        if (service := services.get(task.service_id)) is None:
            service = services[task.service_id] = ServiceSummary()
        if (reserved := service.reservations.get(task.spec_version)) is None:
            reserved = service.reservations[task.spec_version] = _reservation(snapshot, task)
        nano_cpus += reserved[0]
        memory_bytes += reserved[1]
        if state is _RUNNING and task.desired_state <= _COMPLETE:
            running += 1
            if (offset := offsets.get(task_id)) is None:
                service.missing.append(task)
            else:
                service.sampled.append(task)
                service.rows += rows[offset : offset + ROW_BYTES]
                if task_id in layers:
                    service.layers[task_id] = layers[task_id]
    return running, nano_cpus, memory_bytes


def _reservation(snapshot: Snapshot, task: Task) -> tuple[int, int]:
    if (revision := snapshot.revision_of(task)) is None:
        return 0, 0
    reserved = reservations_of(revision.task_template)
    return reserved.nano_cpus, reserved.memory_bytes


def _sum_rows(service: ServiceSummary) -> Steps[TaskRow]:
    total = TaskRow()
    unlimited: dict[str, float] = {}
    for _, rows in service.chunks():
        columns = unpack_columns(rows)
        total = TaskRow._make(map(add, total, map(sum, columns.values())))
        unlimited |= {name: 0.0 for name in ("cpu_limit_cores", "memory_limit_bytes") if not all(columns[name])}
        yield
    return total._replace(**unlimited)
