"""The alert about the copy that a replica with `failover: always` has left on its former node (pure)."""

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.rules.storage.kept_files import ALERT_SECONDS
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.manager.core.volumes.left_copies import describe_left_copy, left_copies, left_copy_remedy
from pyswarm.manager.features.alerts.predicates.findings import Findings
from pyswarm.manager.store.snapshot import Snapshot


def left_data_alerts(snapshot: Snapshot, now: float) -> Findings:
    for service in snapshot.services():
        copies = left_copies(snapshot, service) if always_fails_over(service.spec) else []
        if copies and now - copies[-1].updated_at < ALERT_SECONDS:
            name, copy = service.spec.name, copies[-1]
            subject = Subject("service", service.id, name, service.stack)
            alert = new_alert("PyswarmDataLeftBehind", subject, service=name, copy=describe_left_copy(copy))
            yield replace(alert, remedy=left_copy_remedy(copy))
        yield None
