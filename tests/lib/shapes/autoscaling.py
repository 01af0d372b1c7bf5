"""Shapes for the autoscaler's decision, and for the writes that keep a count with its service."""

from functools import partial

from lib.shapes.parts import NOW, Work, nodes_for, replicas, shape, snapshot_of
from lib.specs.builders import a_revision, a_service
from msgspec.structs import replace

from pyswarm.manager.core.tasks.replica_count import scale_changes, with_current_count
from pyswarm.manager.features.autoscaling.decision import decide_scale
from pyswarm.manager.features.usage.port import MeanUsage
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Scale, Service
from pyswarm.proto.model.spec import Autoscale


def _autoscaled(size: int) -> tuple[Snapshot, Service]:
    plain, places = a_service(), nodes_for(size)
    autoscale = Autoscale(1, 10 * size, nano_cpus=10**8, memory_bytes=2**26, cpu_pressure_percent=20)
    service = replace(plain, spec=replace(plain.spec, autoscale=autoscale))
    stored = [service, a_revision(service), Scale(service.id, version=1, replicas=size)]
    return snapshot_of(stored, places, replicas(service, size, places)), service


@shape(decide_scale, "every task is over its targets")
def _(size: int) -> Work:
    snapshot, service = _autoscaled(size)
    usage = {task.id: MeanUsage(0.2, 2**27, 0.5) for task in snapshot.tasks()}
    return partial(decide_scale, snapshot, service, usage, None, now=NOW + 3600, monotonic=0.0)


@shape(scale_changes, "a rollback ends autoscaling")
def _(size: int) -> Work:
    snapshot, service = _autoscaled(size)
    return lambda: scale_changes(
        snapshot, replace(service, spec=with_current_count(snapshot, service, a_service().spec))
    )
