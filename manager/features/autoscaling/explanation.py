"""What `pyswarm why` says about an autoscaled service: its settings, the last change and the latest decision (pure)."""

from pyswarm.common.specs.autoscale import format_autoscale
from pyswarm.manager.api.explain.restarts import utc_time
from pyswarm.manager.core.tasks.replica_count import change_text
from pyswarm.manager.features.autoscaling.decision import AutoscaleStatus
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Scale, Service

_UNDECIDED = AutoscaleStatus(("no decision yet",))


def autoscaling_of_service(snapshot: Snapshot, service: Service, status: AutoscaleStatus | None) -> AutoscaleStatus:
    """Return facts and remedies. `status` is this leader's last decision on the service, if it has made one."""
    if service.spec.autoscale is None:
        return AutoscaleStatus()
    status, scale = status or _UNDECIDED, snapshot.find(Scale, service.id)
    facts = [f"autoscaled: {format_autoscale(service.spec.autoscale)}"]
    if scale is not None and scale.reason:
        facts.append(f"last scaled at {utc_time(scale.updated_at)}, {change_text(scale)}")
    return AutoscaleStatus((*facts, *(f"autoscaler: {fact}" for fact in status.facts)), status.remedies)
