"""The alert about a stack that a failed release has left between two versions (pure)."""

from collections.abc import Iterator

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.rules.releases import describe_failure
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.releases import Phase


def release_alerts(snapshot: Snapshot, _now: float) -> Iterator[Alert]:
    """A release that has left some services behind may have no failing service to show for it."""
    for stack in snapshot.stacks():
        status = stack.status_of(stack.current)
        if status is None or status.failure is None or status.phase != Phase.FAILED:
            continue
        if status.stage < status.stage_count:
            subject, cause = Subject("stack", stack.id, stack.id, stack.id), describe_failure(status.failure)
            fields = {"stack": stack.id, "release": str(status.number)}
            yield new_alert("PyswarmReleaseIncomplete", subject, cause=cause, since=status.finished_at, **fields)
