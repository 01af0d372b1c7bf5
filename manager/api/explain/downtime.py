"""Predict which services serve nothing for a while when an update replaces their tasks (pure)."""

from pyswarm.common.rules.tasks.slot_health import is_ready
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.manager.core.orchestrator.updates.outdated import updates_start_first
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service


def is_down_while_replaced(snapshot: Snapshot, service: Service) -> bool:
    """`snapshot` has the service's new spec, and its tasks as they are before the update."""
    if service.spec.mode.is_job:
        return False
    live = (task for task in snapshot.tasks_of_service(service.id) if task.is_live)
    serving = [slot for slot in slots_of(service, live).values() if any(map(is_ready, slot.live))]
    if not serving:
        return False

    # Replicas that the update removes go first. One that it adds may not be ready in time.
    count = len(serving) if service.spec.mode.is_per_node else min(len(serving), desired_replicas(snapshot, service))
    parallelism = service.spec.update_config.parallelism
    is_one_batch = not parallelism or parallelism >= count
    return count > 0 and is_one_batch and not any(updates_start_first(snapshot, service, slot) for slot in serving)
