"""The plain text of notifications (pure). delivery.py escapes it for each service."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from pyswarm.common.alerts.catalogue import RULES, TEXT_LENGTH_MAX, one_line
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.human import utc_time
from pyswarm.manager.features.alerts.delivery_jobs import Message
from pyswarm.manager.features.alerts.firing import alert_of
from pyswarm.manager.features.alerts.outbox import Notice, NoticeKind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.notifications import CLUSTER_NAME_LABEL

BODY_CHARACTERS_MAX: Final = 1700
"""Discord, the strictest of the common services, accepts 2,000 with the title and the escapes."""

_SUMMARY_CHARACTERS_MAX: Final = 600
_EXAMPLE_CHARACTERS_MAX: Final = 160
_EXAMPLES_MAX: Final = 3
_HEADLINE_CHARACTERS_MAX: Final = 120
_NAME_CHARACTERS_MAX: Final = 40

_COUNT_LABELS: Final = {
    NoticeKind.FIRING: "firing",
    NoticeKind.REMINDER: "still firing",
    NoticeKind.RESOLVED: "resolved",
    NoticeKind.MISSED: "fired and resolved",
}


def compose(snapshot: Snapshot, notices: Sequence[Notice]) -> Message:
    """Return one message for all `notices`. Those that do not fit are only counted."""
    ordered = _by_importance(notices)
    footer = cluster_footer(snapshot)
    paragraphs: list[str] = []
    characters_left = BODY_CHARACTERS_MAX - len(footer) - 60  # for "And N more"
    for notice in ordered:
        paragraph = _paragraph(notice, characters_max=BODY_CHARACTERS_MAX if paragraphs else characters_left)
        if paragraphs and len(paragraph) + 2 > characters_left:
            break
        paragraphs.append(paragraph[:characters_left])
        characters_left -= len(paragraph) + 2
    if rest := ordered[len(paragraphs) :]:
        paragraphs.append(f"And {sum(map(_alert_count, rest))} more.\nNext: pyswarm alerts")
    title = f"[pyswarm {_cluster_name(snapshot)}] {_headline(ordered)}"
    body = "\n\n".join([*paragraphs, footer])
    if not any(notice.alerts for notice in notices):
        return Message(title, body, "resolved")
    return Message(title, body, "critical" if any(n.alerts and n.incident.is_critical for n in notices) else "warning")


def cluster_footer(snapshot: Snapshot) -> str:
    """Identify the cluster beyond doubt. `pyswarm info` shows its id."""
    managers = ", ".join(sorted(escape_line(node_name(node)) for node in snapshot.managers()))
    id = snapshot.cluster.id[:12] if snapshot.cluster is not None else "unknown"
    return f"Cluster {_cluster_name(snapshot)} (id {id}), managed by {_shorten(managers, _EXAMPLE_CHARACTERS_MAX)}"


def _by_importance(notices: Sequence[Notice]) -> list[Notice]:
    """Sort the rules' first notices before any second one, so that one rule cannot fill the message."""
    counts: Counter[tuple[NoticeKind, str]] = Counter()
    ranks = {}
    for notice in notices:
        group = (notice.kind, notice.incident.rule)
        ranks[notice.incident.id] = (counts[group], notice.kind.value, not notice.incident.is_critical)
        counts[group] += 1
    return sorted(notices, key=lambda notice: ranks[notice.incident.id])


def _headline(notices: Sequence[Notice]) -> str:
    """Name the most severe notice, one that fires before one that has ended, and count the others."""
    first = min(notices, key=lambda n: (not n.alerts, not n.incident.is_critical, bool(n.incident.alert_count)))
    summary = _summary(first).partition(". ")[0].removesuffix(".")
    headline = f"{_label(first)}: {_shorten(summary, _HEADLINE_CHARACTERS_MAX)}"
    others = [notice for notice in notices if notice is not first]
    counts = {label: sum(_alert_count(n) for n in others if n.kind is kind) for kind, label in _COUNT_LABELS.items()}
    rest = ", ".join(f"{count} more {label}" for label, count in counts.items() if count)
    return f"{headline} (and {rest})" if rest else headline


def _paragraph(notice: Notice, *, characters_max: int) -> str:
    incident = notice.incident
    lines = [f"{_label(notice)}: {_shorten(_summary(notice), _SUMMARY_CHARACTERS_MAX)}"]
    command, remedy, critical_effects = incident.command, "", []
    if not notice.alerts:
        reported = incident.summary if notice.kind is NoticeKind.MISSED else alert_of(incident).headline
        lines.append(f"The alert was: {_shorten(reported, _SUMMARY_CHARACTERS_MAX)}")
        lines.append(f"{incident.rule}, from {_time(incident.since)} to {_time(incident.ended_at)}")
    else:
        lines.append(f"{incident.rule}, since {_time(incident.since)}")
        if incident.alert_count:
            lines += _examples("These are:", [firing.alert.summary for firing in notice.alerts])
        else:
            command, remedy = notice.alerts[0].alert.command, notice.alerts[0].alert.remedy
            effects = sorted(notice.alerts[0].effects, key=lambda effect: (effect.severity != "critical", effect.key))
            lines += _examples("As a result:", [effect.summary for effect in effects])
            critical_effects = [effect for effect in effects if effect.severity == "critical"]
    if notice.kind is not NoticeKind.RESOLVED:
        lines.append(f"Next: {command}")
    if critical_effects:  # `why NODE` does not say how to fail a volume over
        lines.append(f"Then: {critical_effects[0].command}")
        remedy = remedy or critical_effects[0].remedy
    if remedy := one_line(remedy):
        # A remedy is never cut, because its end may say what it costs.
        fits = len(remedy) <= TEXT_LENGTH_MAX and len("\n".join([*lines, f"Remedy: {remedy}"])) <= characters_max
        lines.append(f"Remedy: {remedy if fits else 'see pyswarm alerts'}")
    return "\n".join(lines)


def _label(notice: Notice) -> str:
    severity = "CRITICAL" if notice.incident.is_critical else "WARNING"
    return severity if notice.kind is NoticeKind.FIRING else _COUNT_LABELS[notice.kind].upper()


def _summary(notice: Notice) -> str:
    """Prefer the alert's current text: the stored one is not updated when a figure changes."""
    incident = notice.incident
    if notice.alerts:
        return incident.summary if incident.alert_count else notice.alerts[0].alert.summary
    if incident.alert_count or incident.rule not in RULES:  # a newer manager may have stored it
        return f"{_alert_count(notice)} of the alerts of the rule {incident.rule} ended."
    return RULES[incident.rule].resolution.format(name=incident.subject_name)


def _alert_count(notice: Notice) -> int:
    return len(notice.alerts) or notice.incident.alert_count or 1


def _examples(heading: str, summaries: Sequence[str]) -> list[str]:
    lines = [f"- {_shorten(summary, _EXAMPLE_CHARACTERS_MAX)}" for summary in summaries[:_EXAMPLES_MAX]]
    if len(summaries) > _EXAMPLES_MAX:
        lines.append(f"- and {len(summaries) - _EXAMPLES_MAX} more")
    return [heading, *lines] if lines else []


def _cluster_name(snapshot: Snapshot) -> str:
    """Return what `pyswarm update --name` has set, or else the name of the manager that joined first."""
    name = snapshot.cluster.spec.labels.get(CLUSTER_NAME_LABEL, "") if snapshot.cluster is not None else ""
    first = min(snapshot.managers(), key=lambda node: (node.created_at, node.id), default=None)
    return _shorten(escape_line(name or (node_name(first) if first else "unnamed")), _NAME_CHARACTERS_MAX)


def _time(timestamp: float) -> str:
    return utc_time(timestamp, with_seconds=False)


def _shorten(text: str, characters_max: int) -> str:
    return text if len(text) <= characters_max else f"{text[: characters_max - 3]}..."
