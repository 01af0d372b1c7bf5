"""The output and exit status of `pyswarm-agent status`."""

from dataclasses import dataclass
from pathlib import PurePath

from pyswarm.worker.docker.membership import EngineNodeStatus


@dataclass(frozen=True)
class StatusReport:
    lines: tuple[str, ...]
    is_healthy: bool


def report_status(status: EngineNodeStatus | None, service_state: str | None, log_file: PurePath) -> StatusReport:
    if status is None:
        return StatusReport(("This node is not part of a cluster.",), is_healthy=False)
    # A stopped agent's last report is out of date.
    is_connected = service_state == "running" and status.has_session
    fields = {
        "Node ID": status.node.node_id,
        "Cluster ID": status.node.cluster_id,
        "Managers": ", ".join(manager.addr for manager in status.node.managers),
        "Service": service_state or "not installed",
        "Session": "connected" if is_connected else "not connected",
        "Engine": status.engine or "unavailable",
        "Log": str(log_file),
    }
    problems = [status.engine_problem]
    if service_state is None:
        problems.append("The service is missing.\nRun `pyswarm-agent leave`, and join again.")
    elif service_state == "stopped":
        problems.append("The service is stopped.\nRun `Start-Service pyswarm-agent`. If it stops again, see the log.")
    elif status.problem not in status.engine_problem:
        problems.append(f"{status.problem}\n{status.remedy}".strip())
    lines = [f"{name + ':':12}{value}" for name, value in fields.items()]
    lines += (line for problem in problems if problem for line in ("", *problem.splitlines()))
    return StatusReport(tuple(lines), is_healthy=is_connected and not status.engine_problem)
