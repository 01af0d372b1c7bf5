"""Shapes for summing the nodes' usage samples on the leader, and for queries of the sums."""

import random
from collections import deque
from functools import partial

from lib.scale.usage import sample_of
from lib.shapes.parts import NOW, Work, nodes_for, replicas, shape, snapshot_of
from lib.specs.builders import a_revision, a_service

from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.features.usage.history import History
from pyswarm.manager.features.usage.query import UsageQuery
from pyswarm.manager.features.usage.samples import EvaluationTime, ReceivedSample
from pyswarm.manager.features.usage.summary import Summary, summarize
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task
from pyswarm.proto.v1 import usage_pb2 as pb

_MOMENT = EvaluationTime(wall=NOW, monotonic=0.0, leading_seconds=3600.0, period_seconds=5.0)


def _cluster(size: int, *, tasks_per_service: int) -> tuple[Snapshot, dict[str, ReceivedSample]]:
    """Every third node has sent no sample."""
    nodes, rng = nodes_for(size), random.Random(0)
    services = [a_service(f"s{number}") for number in range(size // tasks_per_service)]
    tasks = [
        task
        for number, service in enumerate(services)
        for task in replicas(service, tasks_per_service, nodes[number % len(nodes) :] + nodes[: number % len(nodes)])
    ]
    snapshot = snapshot_of(services, map(a_revision, services), nodes, tasks)
    sampled = [node.id for number, node in enumerate(nodes) if number % 3]
    return snapshot, {id: ReceivedSample(sample_of(snapshot.ids_by(Task, "node", id), rng), at=0.0) for id in sampled}


def _summary(snapshot: Snapshot, samples: dict[str, ReceivedSample]) -> Summary:
    steps = summarize(snapshot, samples, _MOMENT)
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return stop.value


def _query(request: pb.GetUsageRequest, size: int, *, tasks_per_service: int) -> Work:
    snapshot, samples = _cluster(size, tasks_per_service=tasks_per_service)
    query = partial(UsageQuery, request, UNRESTRICTED, snapshot=snapshot, summary=_summary(snapshot, samples))
    return lambda: deque(query(oom_kills={}).answer(), maxlen=0)


@shape(summarize, "one large service")
def _(size: int) -> Work:
    return partial(_summary, *_cluster(size, tasks_per_service=size))


@shape(summarize, "many small services")
def _(size: int) -> Work:
    return partial(_summary, *_cluster(size, tasks_per_service=2))


@shape(History.record, "many small services")
def _(size: int) -> Work:
    snapshot, samples = _cluster(size, tasks_per_service=2)
    summary = _summary(snapshot, samples)
    return lambda: deque(History().record(snapshot, summary), maxlen=0)


@shape(UsageQuery, "all services, nodes and tasks")
def _(size: int) -> Work:
    request = pb.GetUsageRequest(with_services=True, with_nodes=True, with_tasks=True, order=pb.USAGE_ORDER_PRESSURE)
    return _query(request, size, tasks_per_service=2)


@shape(UsageQuery, "the busiest tasks of one large service")
def _(size: int) -> Work:
    return _query(pb.GetUsageRequest(with_tasks=True, order=pb.USAGE_ORDER_CPU, limit=20), size, tasks_per_service=size)
