"""The lines that `node reboot` prints: its plan, progress and status."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from pyswarm.cli.reboot_window import format_window
from pyswarm.proto.v1 import reboots_pb2 as pb

_PHASES: Final[Mapping[int, str]] = {
    pb.REBOOT_CHECKING: "checking",
    pb.REBOOT_PAUSED: "paused",
    pb.REBOOT_DRAINING: "draining",
    pb.REBOOT_REBOOTING: "rebooting",
    pb.REBOOT_RECOVERING: "recovering",
}
_STATES: Final[Mapping[int, str]] = {
    pb.REBOOT_RUNNING: "running",
    pb.REBOOT_STOPPED: "stopped",
    pb.REBOOT_COMPLETED: "completed",
    pb.REBOOT_CANCELLED: "cancelled",
}


def preview_lines(preview: pb.RebootPreview) -> list[str]:
    lines = ["Nodes to reboot, one at a time:" if preview.nodes else "No node to reboot."]
    for number, node in enumerate(preview.nodes, start=1):
        lines.append(f"{number}. {node.hostname} ({node.role}): {node.reboot_reason or 'no reboot required'}")
        lines += [f"   - {outage}" for outage in node.outages]
    lines += map(result_line, preview.skipped)
    if preview.nodes and preview.degraded_services:
        lines.append(degraded_line(preview.degraded_services))
    if preview.nodes and preview.waits_for:
        lines.append(f"The first node cannot start yet: {preview.waits_for}")
    return lines


def degraded_line(service_names: Sequence[str]) -> str:
    return f"Not waiting for services that were already short of replicas: {', '.join(service_names)}"


def result_line(result: pb.RebootResult) -> str:
    return f"{result.hostname}: {f'skipped: {result.skip_reason}' if result.skip_reason else 'rebooted'}"


def step_line(operation: pb.RebootOperation) -> str:
    """Return what the operation is doing or waiting for, or where it stopped; "" between two nodes."""
    if not operation.HasField("step"):
        return operation.message
    step = operation.step
    activity = _PHASES.get(step.phase) if operation.state == pb.REBOOT_RUNNING else _STATES.get(operation.state)
    return ": ".join(filter(None, (step.hostname, activity, operation.message)))


def status_lines(status: pb.RebootStatus) -> list[str]:
    if not status.HasField("operation"):
        return ["No rolling reboot has run.", window_line(status)]
    operation = status.operation
    ended = f", ended {_utc(operation.ended_at)}" if operation.ended_at else ""
    state = _STATES.get(operation.state, "unknown")
    lines = [f"Rolling reboot: {state} (started {_utc(operation.started_at)}{ended})"]
    details = [*map(result_line, operation.results), step_line(operation)]
    lines += [f"  {line}" for line in details if line]
    if status.pending_hostnames:
        lines.append(f"  not rebooted yet: {', '.join(status.pending_hostnames)}")
    if status.degraded_services and operation.state in (pb.REBOOT_RUNNING, pb.REBOOT_STOPPED):
        lines.append(degraded_line(status.degraded_services))
    return [*lines, *filter(None, [operation.remedy]), window_line(status)]


def window_line(status: pb.RebootStatus) -> str:
    if not status.HasField("window"):
        return "Weekly window: none"
    return f"Weekly window: {format_window(status.window)} (current or next start: {_utc(status.next_window_at)})"


def _utc(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"
