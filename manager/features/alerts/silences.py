"""Silences: which alerts they match, and the decisions to set and end one (pure)."""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import RULES
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.store.changes import Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.notifications import Incident, Silence
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume

ALL_ALERTS: Final = "*"
SILENCES_MAX: Final = 200
DURATION_SECONDS_MAX: Final = 366 * 86400.0

_LIST_REMEDY: Final = "`pyswarm notify silence --list` shows the silences."


def silenced_until(snapshot: Snapshot, alert: Alert, *, now: float) -> float:
    """Return when the last silence that matches `alert` ends, or 0 if none does."""
    if not snapshot.count("silence"):
        return 0.0
    names = (ALL_ALERTS, alert.rule, alert.subject_id, alert.subject_name, alert.stack)
    silences = (snapshot.find(Silence, name) for name in names)
    return max((silence.ends_at for silence in silences if silence and silence.ends_at > now), default=0.0)


def active_silences(snapshot: Snapshot, *, now: float) -> list[Silence]:
    return [silence for silence in snapshot.all(Silence) if silence.ends_at > now]


def set_silence(snapshot: Snapshot, target: str, *, duration_seconds: float, now: float) -> Plan:
    """Silence a rule or a subject, or all alerts if `target` is empty. This replaces the target's earlier silence."""
    if not 0 < duration_seconds <= DURATION_SECONDS_MAX:
        raise InvalidArgument(
            "the duration of a silence must be above 0 and at most a year", remedy="Write one such as 2h or 7d."
        )
    id, ends_at = _silence_id(snapshot, target), now + duration_seconds
    if (silence := snapshot.find(Silence, id)) is not None:
        return Plan((Update(replace(silence, ends_at=ends_at)),))
    node_ids = sorted(node.id for node in snapshot.nodes() if node_name(node) == id and not node.status.has_left)
    if len(node_ids) > 1:
        raise InvalidArgument(
            f"{id} is ambiguous: it matches {len(node_ids)} nodes: {', '.join(node_ids[:5])}", remedy="Use the full ID."
        )
    if id != ALL_ALERTS and id not in RULES and id not in _subject_names(snapshot):
        raise NotFound(
            f'no alert rule, node, service, stack, volume, backup target or host is named "{target}"',
            remedy="`pyswarm alerts` shows the rule and the subject of each alert.",
        )
    if len(active_silences(snapshot, now=now)) >= SILENCES_MAX:
        raise FailedPrecondition(
            f"the cluster already has {SILENCES_MAX} silences",
            remedy=f"End some, and silence their rule or stack instead. {_LIST_REMEDY}",
        )
    return Plan((Create(Silence(id, ends_at=ends_at)),)) + remove_expired_silences(snapshot, now=now)


def end_silence(snapshot: Snapshot, target: str, *, now: float) -> Plan:
    silence = snapshot.find(Silence, _silence_id(snapshot, target))
    if silence is None or silence.ends_at <= now:
        subject = f'"{target}"' if target else "all alerts"
        raise NotFound(f"there is no silence for {subject}", remedy=_LIST_REMEDY)
    return Plan((Delete("silence", silence.id, silence.version),))


def remove_expired_silences(snapshot: Snapshot, *, now: float) -> Plan:
    return Plan(tuple(Delete("silence", s.id, s.version) for s in snapshot.all(Silence) if s.ends_at <= now))


def _silence_id(snapshot: Snapshot, target: str) -> str:
    """Return the full name of a rule that is written in another case or without its prefix, and otherwise `target`."""
    rule = next((name for name in RULES if name.lower() in (target.lower(), f"pyswarm{target.lower()}")), None)
    if rule is None or snapshot.find(Silence, target) is not None or target in _subject_names(snapshot):
        return target or ALL_ALERTS
    return rule


def _subject_names(snapshot: Snapshot) -> Iterator[str]:
    for node in snapshot.nodes():
        yield from (node.id, node_name(node))
    for service in snapshot.services():
        yield from (service.id, service.spec.name, service.spec.labels.get(STACK_LABEL, ""))
    for incident in snapshot.all(Incident):
        yield from (incident.subject_id, incident.subject_name)
    yield from (volume.name for volume in snapshot.all(ManagedVolume))
    yield from (target.id for target in snapshot.all(BackupTarget))
    yield from (route.host for route, _ in all_routes(snapshot))
