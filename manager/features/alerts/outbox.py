"""Decide what a destination has yet to be sent, and record the delivery (pure).

Delivery is recorded after it has succeeded, so a leader that dies in between causes one duplicate and loses nothing.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.manager.features.alerts.firing import FiringAlert, alert_of
from pyswarm.manager.features.alerts.incidents import CurrentIncident, destination_key
from pyswarm.manager.features.alerts.silences import silenced_until
from pyswarm.manager.store.changes import Change, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.notifications import Destination, Incident

GROUP_SECONDS: Final = 22.5
"""The grouping delay. It ends at the second evaluation, after 30 seconds, even if evaluations vary in length."""

REMINDER_SECONDS: Final = 86400.0

OVERFLOW_UPDATE_SECONDS: Final = 300.0
"""The minimum interval between two messages about an overflow that keeps growing."""


class NoticeKind(Enum):
    FIRING = auto()
    REMINDER = auto()
    RESOLVED = auto()
    MISSED = auto()
    """The incident began and ended before the destination could be reached."""


class Notice(NamedTuple):
    """One incident in a message."""

    kind: NoticeKind
    incident: Incident
    is_due: bool
    alerts: tuple[FiringAlert, ...] = ()
    """The alerts that fire now and are not silenced."""


def due_notices(
    snapshot: Snapshot, destination: Destination, current: Mapping[str, CurrentIncident], *, now: float
) -> list[Notice]:
    """Return the content of the destination's next message; nothing if none is due.

    Once one notice is due, all other unsent ones go with it. Reminders go together too, so that there is one a day.
    """
    candidates = (_notice(snapshot, destination, i, current.get(i.id), now) for i in snapshot.all(Incident))
    notices = [notice for notice in candidates if notice is not None]
    due_kinds = {notice.kind for notice in notices if notice.is_due}
    if not due_kinds:
        return []
    return [n for n in notices if n.kind is not NoticeKind.REMINDER or NoticeKind.REMINDER in due_kinds]


def record_notices(
    snapshot: Snapshot, destination: Destination, notices: Sequence[Notice], *, composed_at: float
) -> Plan:
    """Record a delivered message. Its incidents may have ended or been reopened since it was composed."""
    key = destination_key(destination)
    changes: list[Change] = []
    for notice in notices:
        if (incident := snapshot.find(Incident, notice.incident.id)) is None:
            continue
        times = {other: time for other, time in incident.notified_at.items() if other != key}
        due = tuple(other for other in incident.resolution_due if other != key)
        if notice.kind in (NoticeKind.FIRING, NoticeKind.REMINDER):
            times[key] = composed_at
            due += (key,) if incident.ended_at else ()
        if incident.ended_at and not due:
            changes.append(Delete("incident", incident.id, incident.version))
        else:
            changes.append(Update(replace(incident, notified_at=times, resolution_due=due)))
    return Plan(tuple(changes))


def _notice(
    snapshot: Snapshot, destination: Destination, incident: Incident, state: CurrentIncident | None, now: float
) -> Notice | None:
    # abs(): a clock that was set back must not hold messages back.
    key = destination_key(destination)
    notified_at = incident.notified_at.get(key, 0.0)
    if incident.ended_at:
        if key not in incident.resolution_due:
            return None
        kind = NoticeKind.RESOLVED if notified_at else NoticeKind.MISSED
        return Notice(kind, incident, abs(now - incident.ended_at) >= GROUP_SECONDS)
    if state is None or not destination.accepts(alert_of(incident).severity):
        return None
    alerts = tuple(firing for firing in state.alerts if not silenced_until(snapshot, firing.alert, now=now))
    if not alerts:
        return None
    if not notified_at:
        return Notice(NoticeKind.FIRING, incident, abs(now - incident.fired_at) >= GROUP_SECONDS, alerts)
    if state.is_overflow and alerts[0].fired_at > notified_at:
        return Notice(NoticeKind.FIRING, incident, abs(now - notified_at) >= OVERFLOW_UPDATE_SECONDS, alerts)
    return Notice(NoticeKind.REMINDER, incident, abs(now - notified_at) >= REMINDER_SECONDS, alerts)
