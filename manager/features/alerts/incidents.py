"""Decide which incidents to open, end and remove (pure).

Only transitions are stored, so a cluster whose alerts stay the same writes nothing. The store holds a bounded number of
incidents for each rule; further alerts share one overflow incident. outbox.py decides what is sent.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.manager.features.alerts.firing import FiringAlert, alert_of
from pyswarm.manager.features.alerts.silences import active_silences, remove_expired_silences, silenced_until
from pyswarm.manager.store.changes import Change, Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert, alert_key
from pyswarm.proto.model.notifications import Destination, Incident

OPEN_PER_RULE_MAX: Final = 20
ENDED_PER_RULE_MAX: Final = 40
"""Ended incidents wait in the store only for a destination that is down."""

OVERFLOW_SUBJECT_ID: Final = "*"


class CurrentIncident(NamedTuple):
    """What an open incident stands for now: one alert, or the members of an overflow, newest first."""

    alerts: tuple[FiringAlert, ...]
    is_overflow: bool = False


def current_incidents(snapshot: Snapshot, firing: Mapping[str, FiringAlert]) -> dict[str, CurrentIncident]:
    """Assign the firing alerts to incidents, by id."""
    open_incidents = {incident.id: incident for incident in snapshot.all(Incident) if not incident.ended_at}
    current = {key: CurrentIncident((firing[key],)) for key in open_incidents if key in firing}
    open_counts = Counter(open_incidents[key].rule for key in current)
    overflows: defaultdict[str, list[FiringAlert]] = defaultdict(list)
    for key in sorted(firing.keys() - current.keys(), key=lambda key: (not firing[key].is_critical, key)):
        rule = firing[key].alert.rule
        overflow_id = alert_key(rule, OVERFLOW_SUBJECT_ID)
        # An alert that an overflow has reported stays in it, or it would be reported again whenever an incident ends.
        overflow = open_incidents.get(overflow_id)
        if open_counts[rule] >= OPEN_PER_RULE_MAX or (overflow and firing[key].fired_at <= overflow.grown_at):
            overflows[overflow_id].append(firing[key])
        else:
            current[key] = CurrentIncident((firing[key],))
            open_counts[rule] += 1
    for id, members in overflows.items():
        current[id] = CurrentIncident(tuple(sorted(members, key=lambda member: -member.fired_at)), is_overflow=True)
    return current


def plan_incidents(snapshot: Snapshot, current: Mapping[str, CurrentIncident], *, now: float) -> Plan:
    """Return the changes that make the store match `current`. They are independent, and need not be atomic."""
    destinations = {destination_key(destination): destination for destination in snapshot.all(Destination)}
    stored = {incident.id: incident for incident in snapshot.all(Incident)}
    wanted: dict[str, Incident] = {}
    for id, incident in stored.items():
        incident = _without_removed_destinations(incident, destinations)
        wanted[id] = incident if id in current or incident.ended_at else _ended(snapshot, incident, destinations, now)
    for id, state in current.items():
        wanted[id] = _open(wanted.get(id) or _new_incident(state, now), state)
    for id in list(_finished_ids(wanted)):
        del wanted[id]
    changes: list[Change] = [Delete("incident", id, old.version) for id, old in stored.items() if id not in wanted]
    changes += [Update(new) if id in stored else Create(new) for id, new in wanted.items() if new != stored.get(id)]
    return Plan(tuple(changes)) + remove_expired_silences(snapshot, now=now)


def remove_incidents(snapshot: Snapshot) -> Plan:
    return Plan(tuple(Delete("incident", incident.id) for incident in snapshot.all(Incident)))


def destination_key(destination: Destination) -> str:
    """Return how incidents refer to a destination. One that is added again under the same name has heard nothing."""
    return f"{destination.id}@{destination.created_at:.3f}"


def incident_of(alert: Alert) -> Incident:
    return Incident(
        alert.key,
        rule=alert.rule,
        subject_kind=alert.subject_kind,
        subject_id=alert.subject_id,
        subject_name=alert.subject_name,
        stack=alert.stack,
        is_critical=alert.severity == "critical",
        summary=alert.summary,
        command=alert.command,
        since=alert.since,
    )


def _new_incident(state: CurrentIncident, now: float) -> Incident:
    alert = state.alerts[0].alert
    if state.is_overflow:
        summary = f"Further alerts of the rule {alert.rule}."
        alert = Alert(alert.rule, subject_id=OVERFLOW_SUBJECT_ID, summary=summary, command="pyswarm alerts", since=now)
    return replace(incident_of(alert), fired_at=now)


def _open(incident: Incident, state: CurrentIncident) -> Incident:
    """Reopen an incident if need be. Its severity and effects only grow, so that changing effects cause few writes."""
    effect_rules = {effect.rule for firing in state.alerts for effect in firing.effects}
    if state.is_overflow:
        grown_at = max(incident.grown_at, state.alerts[0].fired_at)
        incident = replace(incident, grown_at=grown_at, alert_count=len(state.alerts))
    return replace(
        incident,
        ended_at=0.0,
        resolution_due=(),
        is_critical=incident.is_critical or any(firing.is_critical for firing in state.alerts),
        effect_rules=tuple(sorted(effect_rules.union(incident.effect_rules))),
    )


def _ended(snapshot: Snapshot, incident: Incident, destinations: Mapping[str, Destination], now: float) -> Incident:
    """The end is due to those who heard of the incident, and to those who should have, but could not be reached."""
    alert = alert_of(incident)
    if incident.alert_count:  # its members are gone, and any silence may have matched them
        is_silenced = bool(active_silences(snapshot, now=now))
    else:
        is_silenced = silenced_until(snapshot, alert, now=now) > 0
    due = (
        key
        for key, destination in destinations.items()
        if key in incident.notified_at or (destination.accepts(alert.severity) and not is_silenced)
    )
    return replace(incident, ended_at=now, resolution_due=tuple(due))


def _without_removed_destinations(incident: Incident, destinations: Mapping[str, Destination]) -> Incident:
    return replace(
        incident,
        notified_at={key: time for key, time in incident.notified_at.items() if key in destinations},
        resolution_due=tuple(key for key in incident.resolution_due if key in destinations),
    )


def _finished_ids(incidents: Mapping[str, Incident]) -> Iterator[str]:
    """Yield the ended incidents whose resolution is not due to any destination, and the oldest beyond the limit."""
    counts: Counter[str] = Counter()
    for incident in sorted(incidents.values(), key=lambda incident: (-incident.ended_at, incident.id)):
        if incident.ended_at:
            counts[incident.rule] += bool(incident.resolution_due)
            if not incident.resolution_due or counts[incident.rule] > ENDED_PER_RULE_MAX:
                yield incident.id
