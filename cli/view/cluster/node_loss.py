"""Render the managers' prediction of a loss of nodes: in full, as one line per node, or as warnings (pure)."""

from collections.abc import Iterator
from typing import Final

from pyswarm.cli.view.services.why import group_nodes_text, remedies_text
from pyswarm.cli.view.table import render_table
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.quorum import is_majority
from pyswarm.common.values.human import ago, plural
from pyswarm.proto.model.node_loss import DataImpact, NodeLoss, NodeLossReport, Outcome, QuorumImpact, ServiceImpact

NO_SINGLE_POINT: Final = "no single node's loss would stop a service, lose the last copy of data or break the quorum"
_RUNNING: Final = (Outcome.KEEPS_SERVING, Outcome.RESTARTS)


def loss_text(loss: NodeLoss, *, now: float) -> str:
    facts = [f"Quorum: {_quorum_text(loss.quorum)}", f"Services not affected: {loss.unaffected_services}"]
    lines = [f"Without {', '.join(loss.node_names)}:", *(f"  {fact}" for fact in (*facts, *loss.warnings))]
    parts = ["\n".join(map(escape_line, lines))]
    if loss.services:
        parts.append(render_table(["SERVICE", "OUTCOME", "TASKS", "DETAILS"], list(map(_service_row, loss.services))))
    if loss.data:
        rows = [
            [f"{item.kind} {item.name}", item.node, group_nodes_text(item.services), _copy_text(item, now), item.detail]
            for item in loss.data
        ]
        parts.append(render_table(["DATA", "NODE", "USED BY", "OTHER COPY", "DETAILS"], rows))
    if remedies := _remedies(loss):
        parts.append(remedies_text(remedies))
    return "\n\n".join(parts)


def single_points_text(report: NodeLossReport) -> str:
    if not report.losses:
        return "None of the checked nodes is a single point of failure."
    table = render_table(["NODE", "WITHOUT IT"], [[loss.node_names[0], loss_summary(loss)] for loss in report.losses])
    return f"{table}\n\n`pyswarm why --without NODE` shows the causes and remedies."


def unchecked_text(report: NodeLossReport) -> str:
    return f"{plural(report.unchecked_nodes, 'node')} could not be checked in time"


def loss_summary(loss: NodeLoss) -> str:
    """Return the harm in one line, whose length does not grow with the cluster."""
    names: dict[str, list[str]] = {}
    for service in loss.services:
        if service.outcome not in _RUNNING:
            names.setdefault(service.outcome, []).append(service.name)
    if lost := [f"{item.kind} {item.name}" for item in loss.data if item.is_lost]:
        names["no other copy"] = lost
    quorum = [] if loss.quorum.holds else ["the quorum is lost"]
    return "; ".join([*quorum, *(f"{label}: {group_nodes_text(group)}" for label, group in names.items())])


def stops_service(loss: NodeLoss) -> bool:
    """Whether a service would stay down, or may."""
    return any(service.outcome not in _RUNNING for service in loss.services)


def cost_warnings(report: NodeLossReport, *, with_remedies: bool = True) -> Iterator[str]:
    """Yield what an intended change costs. The managers refuse one that would cost the quorum."""
    loss, now = report.losses[0], report.now
    for service in loss.services:
        if service.outcome not in _RUNNING:
            outcome = "may stay down" if service.outcome == Outcome.UNCERTAIN else service.outcome
            names_command = "`pyswarm " in service.cause
            remedies = service.remedies[:1] if with_remedies and not names_command else ()
            yield " ".join([f"service {service.name} {outcome}: {service.cause.rstrip('.')}.", *remedies])
        elif service.cause and (remaining := service.surviving + service.restarted) < service.running:
            yield f"service {service.name} keeps {remaining} of its {service.running} tasks: {service.cause}"
    for item in loss.data:
        if item.is_lost:
            yield f"{item.kind} {item.name} on {item.node} has no other copy"
        elif item.copied_at:
            yield f"{item.kind} {item.name} on {item.node} was last copied {ago(item.copied_at, now).lower()}"
    yield from loss.warnings


def demotion_note(quorum: QuorumImpact) -> str:
    if not quorum.voters or is_majority(quorum.remaining - 1, of=quorum.voters):
        return ""
    return f"Note: with {plural(quorum.remaining, 'reachable manager')} left, the loss of one breaks the quorum."


def _remedies(loss: NodeLoss) -> list[str]:
    """Return each remedy once, after the names of the data and services that it is for."""
    pairs = [(remedy, f"{item.kind} {item.name}") for item in loss.data for remedy in item.remedies]
    pairs += [(remedy, service.name) for service in loss.services for remedy in service.remedies]
    subjects: dict[str, list[str]] = {}
    for remedy, name in dict.fromkeys(pairs):
        subjects.setdefault(remedy, []).append(name)
    return [*loss.quorum.remedies, *(f"{group_nodes_text(names)}: {remedy}" for remedy, names in subjects.items())]


def _quorum_text(quorum: QuorumImpact) -> str:
    counts = f"{quorum.remaining} of {plural(quorum.voters, 'manager')} left"
    return f"holds ({counts})" if quorum.holds else f"lost ({counts}), so no task is rescheduled"


def _service_row(service: ServiceImpact) -> list[str]:
    subject = "replacements " if service.surviving else ""
    destinations = f"{subject}probably on {group_nodes_text(service.destinations)}" if service.destinations else ""
    tasks = f"{service.running} -> {service.surviving + service.restarted}"
    return [service.name, service.outcome, tasks, service.cause or destinations]


def _copy_text(item: DataImpact, now: float) -> str:
    return "none" if item.is_lost else ago(item.copied_at, now) if item.copied_at else "current"
