"""Decode and validate a node's usage sample, or explain why it has none (pure). Nodes are not trusted."""

from collections.abc import Mapping
from itertools import islice
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from pyswarm.common.rules.node_support.agent_features import USAGE_SAMPLES
from pyswarm.common.rules.storage.kept_files import bounded_sets
from pyswarm.common.usage_rows import LAYERS_MAX, METRIC_MAX, ROW_BYTES, are_valid_rows, bounded_containers
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1 import usage_pb2 as pb
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet
from pyswarm.proto.v1.types_pb2 import LayerUsage

RECENT_PERIODS: Final = 3
"""A sample that is older than this many periods counts as missing."""

DAEMON_MEMORY_THRESHOLD_MIN: Final = 200 * 1024 * 1024
_MACHINE_BYTES_MAX: Final = 1024
"""Bounds the number of daemons and the length of their names."""

_DOWN: Final = (NodeState.DOWN, NodeState.DISCONNECTED)


class ReceivedSample(NamedTuple):
    """A serialized `NodeSample`, and the monotonic time of its arrival."""

    packed: bytes
    at: float


class EvaluationTime(NamedTuple):
    """The time at which samples are evaluated. `leading_seconds` is how long this leader has been collecting them."""

    wall: float
    monotonic: float
    leading_seconds: float
    period_seconds: float

    @property
    def recent_seconds(self) -> float:
        return RECENT_PERIODS * self.period_seconds


class Sample(NamedTuple):
    """`offsets` has the position of each task's row in `rows`, by task id."""

    machine: pb.MachineUsage
    mean_cpu_cores: float
    offsets: dict[str, int]
    rows: bytes
    restarting_containers: tuple[pb.RestartingContainer, ...] = ()
    kept_files: tuple[KeptFileSet, ...] = ()
    layers: Mapping[str, LayerUsage] = {}


def is_usable(node: Node, received: ReceivedSample, moment: EvaluationTime) -> bool:
    return node.status.state not in _DOWN and moment.monotonic - received.at <= moment.recent_seconds


def decode_sample(packed: bytes) -> Sample | None:
    """Return None if any part of the sample is malformed."""
    try:
        message = pb.NodeSample.FromString(packed)
    except DecodeError:
        return None
    machine, rows, task_ids = message.machine, message.task_rows, message.task_ids
    count = task_ids.count(" ") + 1 if task_ids else 0
    if not message.HasField("machine") or count * ROW_BYTES != len(rows) or not are_valid_rows(rows):
        return None
    pressure, disk = machine.pressure, machine.disk
    # The check is negated as a whole, so that NaN, which fails every comparison, is rejected.
    if not (
        0 <= machine.cpu_cores <= METRIC_MAX
        and 0 <= message.mean_cpu_cores <= METRIC_MAX
        and 0 <= pressure.cpu <= 1
        and 0 <= pressure.memory <= 1
        and 0 <= pressure.io <= 1
        and disk.used_bytes <= disk.total_bytes
    ):
        return None
    # Copy it: the submessage would keep the whole message alive, and pass unknown fields on to clients.
    machine.DiscardUnknownFields()
    if machine.ByteSize() > _MACHINE_BYTES_MAX:
        return None
    machine_copy = pb.MachineUsage.FromString(machine.SerializeToString())
    offsets = dict(zip(task_ids.split(" "), range(0, len(rows), ROW_BYTES), strict=False))
    containers, kept_files = bounded_containers(message.restarting_containers), bounded_sets(message.kept_files)
    layers = {
        task_id: LayerUsage(used_bytes=layer.used_bytes, limit_bytes=layer.limit_bytes, is_full=layer.is_full)
        for task_id, layer in islice(message.layers.items(), LAYERS_MAX)
    }
    return Sample(machine_copy, message.mean_cpu_cores, offsets, rows, containers, kept_files, layers)


def daemon_memory_threshold(node: Node) -> int:
    """Return the node's reserve. Containers may take all other memory, so a larger daemon can exhaust the machine."""
    total, allocatable = node.description.resources, node.description.allocatable
    reserve_bytes = total.memory_bytes - allocatable.memory_bytes if allocatable is not None else 0
    return max(DAEMON_MEMORY_THRESHOLD_MIN, reserve_bytes)


def why_node_is_missing(
    node: Node, received: ReceivedSample | None, moment: EvaluationTime
) -> pb.MissingReason.ValueType:
    """Return why a node has no usable sample."""
    if node.status.state in _DOWN:
        return pb.MISSING_REASON_NODE_DOWN
    is_new = min(moment.leading_seconds, moment.wall - node.updated_at) <= moment.recent_seconds
    if received is None and node.description.runtime and USAGE_SAMPLES not in node.description.features:
        return pb.MISSING_REASON_DOCKER_ENGINE
    is_invalid = received is not None and is_usable(node, received, moment)
    return pb.MISSING_REASON_PENDING if is_new and not is_invalid else pb.MISSING_REASON_STALE
