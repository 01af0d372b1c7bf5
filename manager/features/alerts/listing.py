"""Build the response of `ListAlerts`: the state of each detected problem, and what the caller may see of it (pure)."""

from collections.abc import Mapping, Sequence
from typing import Final

from pyswarm.common.alerts.catalogue import is_due
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.features.alerts.silences import silenced_until
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import CAUSE_SEPARATOR, Alert
from pyswarm.proto.model.notifications import Destination, Incident
from pyswarm.proto.model.users import User
from pyswarm.proto.v1 import alerts_pb2 as pb

_STATES: Final = ("firing", "caused", "pending", "silenced")
"""The most urgent first."""

_CRITICAL_STATES: Final = ("firing", "pending", "caused")
"""These come before all warnings. An outage that has yet to fire stands above its effects."""


def list_alerts(snapshot: Snapshot, problems: Sequence[Alert], rights: Rights, *, now: float) -> pb.ListAlertsResponse:
    by_key = {alert.key: alert for alert in problems}
    visible = _visible_alerts(snapshot, problems, rights)
    statuses = []
    for alert in visible.values():
        silence_end, cause = silenced_until(snapshot, alert, now=now), by_key.get(alert.caused_by)
        # Every user may see the nodes.
        is_cause_visible = cause is not None and (cause.subject_kind == "node" or cause.key in visible)
        summary, remedy = _texts(alert, rights)
        statuses.append(
            pb.AlertStatus(
                rule=alert.rule,
                subject_kind=alert.subject_kind,
                subject_id=alert.subject_id,
                subject_name=alert.subject_name,
                stack=alert.stack,
                severity=alert.severity,
                summary=summary,
                remedy=remedy,
                command=alert.command,
                since=alert.since,
                state="silenced" if silence_end else "caused" if cause else _own_state(snapshot, alert, now),
                caused_by=_cause_name(alert, cause) if cause and is_cause_visible else "",
                silenced_until=silence_end,
            )
        )
    statuses.sort(key=lambda status: (_urgency(status), status.since, status.rule, status.subject_name))
    failed_deliveries = [
        pb.FailedDelivery(
            destination=each.id,
            attempted_at=each.attempted_at,
            error=each.error,
            remedy=each.remedy,
            is_paused=each.is_paused,
        )
        for each in snapshot.all(Destination)
        if each.error and rights.scope is None
    ]
    return pb.ListAlertsResponse(alerts=statuses, failed_deliveries=failed_deliveries)


def _urgency(status: pb.AlertStatus) -> int:
    if status.severity == "critical" and status.state in _CRITICAL_STATES:
        return _CRITICAL_STATES.index(status.state)
    return len(_CRITICAL_STATES) + _STATES.index(status.state)


def _cause_name(alert: Alert, cause: Alert) -> str:
    is_same_subject = (cause.subject_kind, cause.subject_name) == (alert.subject_kind, alert.subject_name)
    return cause.rule if is_same_subject else f"{cause.subject_kind} {cause.subject_name}"


def _visible_alerts(snapshot: Snapshot, problems: Sequence[Alert], rights: Rights) -> Mapping[str, Alert]:
    if (scope := rights.scope) is None:
        return {alert.key: alert for alert in problems}
    hosts = {route.host for route, service in all_routes(snapshot) if scope.owns(service)}

    def is_visible(alert: Alert) -> bool:
        if alert.subject_kind == "volume":
            return scope.has_volume(snapshot, alert.subject_name)
        if alert.subject_kind == "user":
            user = snapshot.find(User, alert.subject_id)
            return user is not None and all(map(scope.has_stack, user.spec.stacks))
        # Several stacks may share a host and its certificate.
        return scope.has_stack(alert.stack) or (alert.subject_kind == "certificate" and alert.subject_name in hosts)

    return {alert.key: alert for alert in problems if is_visible(alert)}


def _texts(alert: Alert, rights: Rights) -> tuple[str, str]:
    """Return the summary and the remedy.

    Problems are detected once for all callers, so a cause may name any stack's object in a form that `Rights.mask`
    does not recognize. A user who is limited to stacks gets the cause from the alert's command instead.
    """
    if rights.scope is None:
        return alert.summary, alert.remedy
    return alert.summary.partition(CAUSE_SEPARATOR)[0], ""


def _own_state(snapshot: Snapshot, alert: Alert, now: float) -> str:
    incident = snapshot.find(Incident, alert.key)
    return "firing" if is_due(alert, now=now) or (incident is not None and not incident.ended_at) else "pending"
