"""Alerts for the failures that the managers' loops have recorded (no I/O)."""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.leader.failures import Failure, Work
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.objects import Node, Service
from pyswarm.proto.model.routes import HostCertificate
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume, VolumeOperation
from pyswarm.proto.v1.metrics_pb2 import ManagerMetrics

_RULE: Final = "PyswarmFeatureFailing"
_READ_THE_LOG: Final = "Read /var/log/pyswarm/pyswarm-manager.log on that manager, and report a traceback as a bug."


def failure_alerts(snapshot: Snapshot, failures: Iterable[Failure], *, node_id: str) -> Iterator[Alert]:
    """Yield an alert for each failure of the manager `node_id`. Those of one feature and object share a key."""
    for failure in sorted(failures, key=lambda failure: -failure.since):
        if (subject := _subject(snapshot, failure.work)) is None:
            subject = _feature_subject(failure.feature, node_id)
            cause, remedy = failure.cause, "The manager retries, and its other features continue."
        else:
            subject = subject._replace(id=f"{subject.id}/{failure.feature}")
            cause = f"{subject.kind} {subject.name} cannot be handled: {failure.cause}"
            remedy = f"The manager retries, and handles the others. Undo the last change of the {subject.kind}, if any."
            if failure.feature == "routes":
                remedy = f"The service's routes may be closed. {remedy}"
        yield _alert(snapshot, subject, failure.feature, node_id, cause=cause, remedy=remedy, since=failure.since)


def follower_failure_alerts(snapshot: Snapshot, followers: Iterable[ManagerMetrics]) -> Iterator[Alert]:
    """Other managers report only which features fail."""
    for manager in followers:
        for feature in sorted(manager.failures):
            yield _alert(snapshot, _feature_subject(feature, manager.node_id), feature, manager.node_id)


def _alert(
    snapshot: Snapshot,
    subject: Subject,
    feature: str,
    node_id: str,
    *,
    cause: str = "",
    remedy: str = "",
    since: float = 0.0,
) -> Alert:
    name = name_of_node(snapshot, node_id)
    alert = new_alert(_RULE, subject, cause=cause, since=since, feature=feature, node=name)
    return replace(alert, remedy=f"{remedy} {_READ_THE_LOG}".lstrip())


def _feature_subject(feature: str, node_id: str) -> Subject:
    return Subject("cluster", f"{feature}/{node_id}", feature)


def _subject(snapshot: Snapshot, work: Work) -> Subject | None:
    """Return the object as other alerts name it, so that scopes and silences apply to it."""
    match None if work.kind is None else snapshot.get(work.kind, work.id):
        case Service() as service:
            return Subject("service", service.id, service.spec.name, service.stack)
        case ManagedVolume() as volume:
            return Subject("volume", volume.id, volume.name)
        case VolumeOperation(volumes=(part, *_)):
            return Subject("volume", part.volume_id, part.name)
        case Node() as node:
            return Subject("node", node.id, node_name(node))
        case HostCertificate():
            return Subject("certificate", work.id, work.id)
        case BackupTarget():
            return Subject("target", work.id, work.id)
    return None
