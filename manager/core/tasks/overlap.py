"""Decide whether a service's only replica must stop before its successor starts, against its default order (pure)."""

from pyswarm.common.rules.tasks.servers import is_listening
from pyswarm.common.specs.inferred_settings import ORDER_LABEL, is_inferred
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service


def must_run_alone(snapshot: Snapshot, service: Service) -> bool:
    """An overlap spares a server's clients a gap. A bot or a scheduler has no clients, and would do its work twice."""
    spec = service.spec
    if spec.replicas_max != 1 or not is_inferred(spec, ORDER_LABEL):
        return False
    if spec.endpoint_spec.ports or spec.endpoint_spec.routes:
        return False
    tasks = snapshot.tasks_by_id(service.id).values()
    return not any(task.is_live and is_listening(task.status) for task in tasks)
