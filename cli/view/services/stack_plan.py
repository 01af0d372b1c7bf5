"""Render the output of `stack plan`: what a deploy would do (pure)."""

from collections.abc import Iterator, Sequence

from pyswarm.common.printable import escape_line
from pyswarm.common.rules.releases import describe_omissions
from pyswarm.common.values.human import plural
from pyswarm.common.values.units import format_bytes
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.releases import RestorePoint
from pyswarm.proto.v1 import control_pb2 as pb

_VERBS = {
    "created": "create",
    "updated": "update",
    "converted": "convert from a local volume; its task is stopped for the copy",
    "removed": "remove",
    "unchanged": "leave as it is",
    "kept": "keep, since others use it",
}
_TASKS_SHOWN = 20


def plan_text(plan: pb.StackPlan) -> str:
    if plan.HasField("restored_point"):
        return _data_rollback_text(plan)

    lines = [f"{change.kind.title()} {change.name}: {_action(change)}" for change in plan.others]
    for service in plan.services:
        lines += map(escape_line, _service(service))
    if downtime := describe_downtime(interrupted_names(plan)):
        lines.append(escape_line(downtime))
    lines += map(escape_line, point_lines(from_message(plan.point, RestorePoint)))
    starts = [task for service in plan.services for task in service.tasks]
    unplaced = sum(bool(task.why_not) for task in starts)
    stopped = sum(service.stopped for service in plan.services)
    if plan.services:
        unplaced_note = f", {unplaced} of them without a node" if unplaced else ""
        totals = f"{plural(len(starts), 'task')} would start{unplaced_note}; {stopped} would stop"
        lines.append(f"\n{totals}. Nothing has been done.")
    elif all(change.action in ("unchanged", "kept") for change in plan.others):
        lines.append("\nNothing would change.")
    return "\n".join(lines)


def interrupted_names(plan: pb.StackPlan) -> list[str]:
    """Return the services that this plan takes down for a while."""
    replaced = (service.change.name for service in plan.services if service.stopped and not service.kept)
    return sorted(set(replaced).intersection(plan.interrupted_services))


def describe_downtime(names: Sequence[str]) -> str:
    return f"Down until the new tasks are ready: {', '.join(names)}" if names else ""


def point_lines(point: RestorePoint) -> Iterator[str]:
    if point.covered:
        names = ", ".join(dict.fromkeys(volume.name for volume in point.covered))
        limits = sorted({volume.limit_bytes for volume in point.covered} - {0})
        limit = f" (a local volume only up to {' or '.join(map(format_bytes, limits))})" if limits else ""
        yield f"First, a restore point is taken of {names}{limit}."
    yield from (f"There will be {line}." for line in describe_omissions(point))


def _data_rollback_text(plan: pb.StackPlan) -> str:
    """The plan counts only the tasks that its specs replace, whereas a restore stops them all."""
    changes = (change for change in plan.others if change.action != "unchanged")
    lines = [f"{change.kind.title()} {change.name}: {_action(change)}" for change in changes]
    for service in plan.services:
        lines.append(escape_line(f"Service {service.change.name}: {_VERBS[service.change.action]}"))
        lines += (escape_line(f"    {line}") for line in (*service.differences, *service.ports))
    lines.append("\nAll tasks would stop, and start again on the restored data. Nothing has been done.")
    return "\n".join(lines)


def _action(change: pb.StackChange) -> str:
    return "keep its stored content" if (change.kind, change.action) == ("secret", "kept") else _VERBS[change.action]


def _service(service: pb.PlannedService) -> Iterator[str]:
    change = service.change
    kept_note = f" (keeps {plural(service.kept, 'task')})" if service.kept else ""
    yield f"Service {change.name}: {_VERBS[change.action]}{kept_note}"
    if service.starts_after:
        yield f"    starts once {service.starts_after}"
    yield from (f"    {line}" for line in service.differences)
    if service.keeps:
        yield f"    each replica {service.keeps}"
    yield from (f"    {text}" for text in service.ports)
    yield from (f"    new default: {text}" for text in service.new_defaults)
    for task in service.tasks[:_TASKS_SHOWN]:
        name = f"{change.name}.{task.slot}" if task.slot else change.name
        origin = f"{task.instead_of} -> " if task.instead_of else "-> "
        yield f"    {name}  {origin}{task.node or 'nowhere: ' + task.why_not}"
    if len(service.tasks) > _TASKS_SHOWN:
        yield f"    and {plural(len(service.tasks) - _TASKS_SHOWN, 'more task')}"
