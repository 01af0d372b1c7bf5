"""What `pyswarm why` says about an autoscaled service: its settings, the last change and the latest decision (pure)."""

from collections.abc import Mapping

from msgspec.structs import replace

from pyswarm.common.specs.autoscale import format_autoscale
from pyswarm.common.values.human import iso_time
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.core.tasks.replica_count import change_text
from pyswarm.manager.features.autoscaling.decision import AutoscaleStatus
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Scale

_UNDECIDED = AutoscaleStatus(("no decision yet",))


def with_autoscaling_facts(
    snapshot: Snapshot, explanation: Explanation, statuses: Mapping[str, AutoscaleStatus]
) -> Explanation:
    """`statuses` are this leader's last decisions, by service id."""
    service = snapshot.service(explanation.id)
    if service is None or service.spec.autoscale is None:
        return explanation
    status, scale = statuses.get(service.id, _UNDECIDED), snapshot.find(Scale, service.id)
    facts = [f"autoscaled: {format_autoscale(service.spec.autoscale)}"]
    if scale is not None and scale.reason:
        facts.append(f"last scaled at {iso_time(scale.updated_at)}, {change_text(scale)}")
    facts += (f"autoscaler: {fact}" for fact in status.facts)
    health, *others = explanation.facts
    return replace(explanation, facts=(health, *facts, *others), remedies=(*explanation.remedies, *status.remedies))
