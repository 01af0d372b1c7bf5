"""What predicates yield, and how one detection's findings continue those of the previous one (pure)."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import CLUSTER, Subject, new_alert
from pyswarm.manager.features.usage.summary import Steps
from pyswarm.proto.model.alerts import Alert, alert_key

PROXY_DOWN_KEY: Final = alert_key("PyswarmProxyDown", CLUSTER.id)


class Unknown(NamedTuple):
    """A rule cannot be decided for a subject, or for any subject if `subject_id` is "". Its firing alerts continue."""

    rule: str
    subject_id: str = ""


Findings: TypeAlias = Iterator[Alert | Unknown | None]
"""None marks a point at which the caller may pause."""


def node_down_key(node_id: str) -> str:
    """Return a `caused_by` for any alert about this node. `merge_findings` drops it while the node is ready."""
    return alert_key("PyswarmNodeDown", node_id)


def route_down_key(service_id: str) -> str:
    """Return a `caused_by` for the problems of a service, which the alert about its routes stands for."""
    return alert_key("PyswarmRouteDown", service_id)


def unsampled_subjects(rules: Collection[str], firing: Iterable[str], *, node_ids: Collection[str]) -> Findings:
    """Continue the firing alerts of `rules` on nodes that send no figures. Their subjects' ids are `NODE/NAME`."""
    for rule, _, subject_id in (key.partition("/") for key in firing):
        if rule in rules and subject_id.partition("/")[0] in node_ids:
            yield Unknown(rule, subject_id)


def incomplete_detection(source: str, *, cause: str, since: float = 0.0) -> Alert:
    subject = Subject("cluster", source, source)
    return new_alert("PyswarmDetectionIncomplete", subject, cause=cause, since=since, source=source)


def merge_findings(
    findings: Iterable[Alert | Unknown | None],
    previous: Mapping[str, Alert],
    firing: Collection[str],
    *,
    rebooting_node_ids: Collection[str],
    now: float,
) -> Steps[list[Alert]]:
    """Return the alerts, each with its `since` and its root cause.

    `firing` has the keys of the previous alerts that were already due. No other alert begins because of a planned
    reboot.
    """
    alerts: dict[str, Alert] = {}
    unknown: set[Unknown] = set()
    for finding in findings:
        if isinstance(finding, Alert):
            alerts[finding.key] = finding
        elif finding is not None:
            unknown.add(finding)
        yield
    for key in firing:
        alert = previous[key]
        if Unknown(alert.rule) in unknown or Unknown(alert.rule, alert.subject_id) in unknown:
            alerts.setdefault(key, alert)
        yield

    if planned_keys := set(map(node_down_key, rebooting_node_ids)):
        is_planned = {key: not planned_keys.isdisjoint((key, *_causes(a, alerts))) for key, a in alerts.items()}
        alerts = {key: alert for key, alert in alerts.items() if key in firing or not is_planned[key]}

    for key, alert in alerts.items():
        causes, earlier = [cause for cause in _causes(alert, alerts) if cause in alerts], previous.get(key)
        root_key = causes[-1] if causes else ""
        since = earlier.since if earlier is not None else alert.since
        if earlier is not None and earlier.caused_by and not root_key and key not in firing:
            since = now  # tasks and volumes need some time to recover after their node has
        alerts[key] = replace(alert, since=min(since or now, now), caused_by=root_key)
        if root_key and alert.severity == "critical":
            # Only the cause is sent, and it must reach those who asked for critical alerts only.
            alerts[root_key] = replace(alerts[root_key], severity="critical")
        yield
    return [alerts[key] for key in sorted(alerts)]


def _causes(alert: Alert | None, alerts: Mapping[str, Alert]) -> Iterator[str]:
    """Yield the keys of the possible causes, nearest first. No rule can cause one of its own causes."""
    while alert is not None and alert.caused_by:
        yield alert.caused_by
        alert = alerts.get(alert.caused_by)
