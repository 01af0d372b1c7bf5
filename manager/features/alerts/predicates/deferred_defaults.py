"""The alert about the new defaults that an upgrade has left to a service's next deploy (pure)."""

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.manager.core.tasks.deferred_defaults import describe_deferred_defaults, noticeable_defaults
from pyswarm.manager.features.alerts.predicates.findings import Findings
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service


def deferred_default_alerts(snapshot: Snapshot, _now: float) -> Findings:
    for service in snapshot.services():
        if service.deferred_defaults and noticeable_defaults(service):
            name, cause = service.spec.name, "; ".join(describe_deferred_defaults(service))
            subject = Subject("service", service.id, name, service.stack)
            alert = new_alert("PyswarmDefaultsPending", subject, cause=cause, service=name)
            yield replace(alert, remedy=_remedy(service))
        yield None


def _remedy(service: Service) -> str:
    if service.stack:
        return f"Deploy stack {service.stack} again, even unchanged. With `--dry-run`, the plan shows what changes."
    return f"Update the service, if need be with `pyswarm service update --force {service.spec.name}`."
