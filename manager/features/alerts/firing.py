"""Decide which of the detected problems fire: damp flapping, and fold effects into their causes (pure).

The leader holds this state in memory. incidents.py stores the result, and a new leader resumes from that.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from pyswarm.common.alerts.catalogue import is_due
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.notifications import Incident

CLEAR_SECONDS: Final = 60.0
"""How long a problem must be gone before its alert ends."""

RELAPSE_SECONDS: Final = 3600.0
RELAPSE_CLEAR_SECONDS: Final = 900.0
"""The same for an alert that fires within RELAPSE_SECONDS of its last end."""

RECOVERY_SECONDS: Final = 300.0
"""How long an alert stays folded into its cause after that is gone: tasks start and standbys catch up meanwhile."""


class TrackedAlert(NamedTuple):
    alert: Alert
    detected_at: float
    """When the problem was last detected."""
    fired_at: float = 0.0
    cause_key: str = ""
    caused_at: float = 0.0
    """When the cause was last detected."""


class Tracker(NamedTuple):
    alerts: Mapping[str, TrackedAlert] = {}
    ended_at: Mapping[str, float] = {}
    """When the alerts of the last RELAPSE_SECONDS ended."""


class FiringAlert(NamedTuple):
    alert: Alert
    fired_at: float
    effects: tuple[Alert, ...] = ()

    @property
    def is_critical(self) -> bool:
        return any(alert.severity == "critical" for alert in (self.alert, *self.effects))


def track(tracker: Tracker, problems: Sequence[Alert], *, now: float) -> Tracker:
    """Return the state after one detection."""
    detected = {alert.key: alert for alert in problems}
    alerts = {key: _tracked(alert, tracker.alerts.get(key), detected, now) for key, alert in detected.items()}
    recovering_causes = {tracked.cause_key for tracked in alerts.values()}
    ended_at = {key: time for key, time in tracker.ended_at.items() if abs(now - time) < RELAPSE_SECONDS}
    for key, tracked in tracker.alerts.items():
        if key in detected:
            continue
        if tracked.fired_at:
            clear_seconds = RELAPSE_CLEAR_SECONDS if key in ended_at else CLEAR_SECONDS
            if key in recovering_causes or abs(now - tracked.detected_at) <= clear_seconds:
                alerts[key] = tracked
            else:
                ended_at[key] = now
        elif _is_recovering(tracked, now):
            alerts[key] = tracked
    return Tracker(alerts, ended_at)


def firing_alerts(tracker: Tracker, *, now: float) -> dict[str, FiringAlert]:
    """Return the alerts that fire, by key. `now` is that of the last `track`."""
    effects: defaultdict[str, list[Alert]] = defaultdict(list)
    for tracked in tracker.alerts.values():
        if tracked.cause_key and tracked.detected_at == now:
            effects[tracked.cause_key].append(tracked.alert)
    return {
        key: FiringAlert(tracked.alert, tracked.fired_at, tuple(effects.get(key, ())))
        for key, tracked in tracker.alerts.items()
        if tracked.fired_at
    }


def resume(incidents: Iterable[Incident], problems: Sequence[Alert], *, now: float) -> Tracker:
    """Return a new leader's state, from the stored incidents and its first detection."""
    detected_keys = {alert.key for alert in problems}
    open_incidents = [incident for incident in incidents if not incident.ended_at]
    alerts = {i.id: TrackedAlert(alert_of(i), now, i.fired_at) for i in open_incidents if not i.alert_count}
    unstored: defaultdict[str, list[Alert]] = defaultdict(list)
    for alert in sorted(problems, key=lambda alert: alert.since):
        if alert.key not in alerts and alert.caused_by not in detected_keys:
            unstored[alert.rule].append(alert)
    # The store names only the rules of an overflow's members and of a cause's effects, so these are estimates.
    for incident in open_incidents:
        for alert in unstored[incident.rule][: incident.alert_count]:
            alerts[alert.key] = TrackedAlert(alert, now, incident.grown_at)
        if incident.id not in detected_keys:
            for rule in incident.effect_rules:
                for alert in unstored[rule]:
                    alerts.setdefault(alert.key, TrackedAlert(alert, now, cause_key=incident.id, caused_at=now))
    return Tracker(alerts)


def alert_of(incident: Incident) -> Alert:
    return Alert(
        rule=incident.rule,
        subject_kind=incident.subject_kind,
        subject_id=incident.subject_id,
        subject_name=incident.subject_name,
        stack=incident.stack,
        severity="critical" if incident.is_critical else "warning",
        summary=incident.summary,
        command=incident.command,
        since=incident.since,
    )


def _tracked(alert: Alert, previous: TrackedAlert | None, detected: Mapping[str, Alert], now: float) -> TrackedAlert:
    if previous is not None and previous.fired_at:
        return TrackedAlert(alert, now, previous.fired_at)
    if cause_key := _root_cause_key(alert, detected):
        return TrackedAlert(alert, now, cause_key=cause_key, caused_at=now)
    if previous is not None and _is_recovering(previous, now):
        return previous._replace(alert=alert, detected_at=now)
    return TrackedAlert(alert, now, now if is_due(alert, now=now) else 0.0)


def _root_cause_key(alert: Alert, detected: Mapping[str, Alert]) -> str:
    keys = [alert.key]
    while (cause := detected.get(alert.caused_by)) is not None:
        if cause.key in keys:
            return ""  # alerts that blame each other must not hide each other
        keys.append(cause.key)
        alert = cause
    return keys[-1] if len(keys) > 1 else ""


def _is_recovering(tracked: TrackedAlert, now: float) -> bool:
    return bool(tracked.cause_key) and abs(now - tracked.caused_at) < RECOVERY_SECONDS
