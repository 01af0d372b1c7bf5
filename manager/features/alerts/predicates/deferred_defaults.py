"""The alert about the new defaults that an upgrade has left to a service's next deploy (pure)."""

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.specs.metadata_access import METADATA_LABEL
from pyswarm.common.specs.port_access import ports_left_open
from pyswarm.common.specs.port_notices import closing_command
from pyswarm.manager.core.allocator.port_access import why_not_enforceable
from pyswarm.manager.core.tasks.deferred_defaults import METADATA, describe_deferred_defaults, noticeable_defaults
from pyswarm.manager.features.alerts.predicates.findings import Findings
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service


def deferred_default_alerts(snapshot: Snapshot, _now: float) -> Findings:
    for service in snapshot.services():
        if (service.deferred_defaults or service.ports) and (texts := describe_deferred_defaults(service)):
            name, cause = service.spec.name, "; ".join(texts)
            subject = Subject("service", service.id, name, service.stack)
            alert = new_alert("PyswarmDefaultsPending", subject, cause=cause, service=name)
            yield replace(alert, remedy=_remedy(snapshot, service))
        yield None


def _remedy(snapshot: Snapshot, service: Service) -> str:
    defaults, sentences = noticeable_defaults(service), []
    if ports_left_open(service):
        closing = f"To close its ports without a restart, run `{closing_command(service)}`."
        if obstacle := why_not_enforceable(snapshot, service):
            closing = f"Its ports stay open for now: {obstacle}. {closing} That works once this is resolved."
        sentences.append(closing)
    if METADATA in defaults:
        command = f"pyswarm service update --label-add {METADATA_LABEL}=false {service.spec.name}"
        sentences.append(f"To close the metadata service to it without a restart, run `{command}`.")
    if defaults:
        sentences.append(_deploy_remedy(service))
    return " ".join(sentences)


def _deploy_remedy(service: Service) -> str:
    if service.stack:
        return f"Deploy stack {service.stack} again, even unchanged. With `--dry-run`, the plan shows what changes."
    return f"Update the service, if need be with `pyswarm service update --force {service.spec.name}`."
