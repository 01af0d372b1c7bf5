"""The rows of `service ls`, `stack services` and `stack ls`."""

from collections import Counter
from collections.abc import Sequence

from pyswarm.cli.records import ServiceRow
from pyswarm.cli.view.services.ports import ports_text, routes_text
from pyswarm.cli.view.table import SHORT_ID, Row, column
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.printable import escape_line
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import PortConfig, ServiceSpec

SERVICE_COLUMNS = (
    column("ID", "ID"),
    column("NAME", "Name"),
    column("MODE", "Mode"),
    column("REPLICAS", "Replicas"),
    column("IMAGE", "Image"),
    column("PORTS", "Ports"),
)
STACK_COLUMNS = (column("NAME", "Name"), column("SERVICES", "Services"))
_PROBLEMS_MAX = 10


def service_row(row: ServiceRow, *, no_trunc: bool = False) -> Row:
    service = row.service
    limit = service.spec.task_template.placement.max_replicas
    replicas = f"{row.running}/{row.desired - row.completed_replicas}"
    if service.is_stopped:
        replicas += " (stopped)"
    if (autoscale := service.spec.autoscale) is not None:
        replicas += f" (auto {autoscale.min_replicas}-{autoscale.max_replicas})"
    if limit:
        replicas += f" (max {limit} per node)"
    if service.spec.mode.is_job:
        total = row.completed + row.desired if job_total(service.spec) is None else job_total(service.spec)
        replicas += f" ({row.completed}/{total} completed)"
    elif row.completed_replicas:
        replicas += f" ({row.completed_replicas}/{row.desired} completed)"
    health = row.health or ServiceHealth()
    return {
        "ID": service.id if no_trunc else service.id[:SHORT_ID],
        "Name": service.spec.name,
        "Mode": service.spec.mode.name.replace("-", " "),
        "Replicas": replicas,
        "Image": without_digest(service.spec.task_template.container_spec.image),
        "Ports": ", ".join(
            filter(None, (ports_text(ports_of(service)), routes_text(service.spec.endpoint_spec.routes)))
        ),
        "State": health.state,
        "Reason": health.reason,
        "Message": health.text,
        "Since": rfc3339_micros(health.since) if health.since else "",
    }


def problem_lines(rows: Sequence[ServiceRow]) -> list[str]:
    """Describe the services that have a problem. The table has only Docker's columns, because scripts read it."""
    problems = [(row.spec.name, row.health) for row in rows if row.health is not None and row.health.is_problem]
    lines = [escape_line(f"{name}: {health.state}: {health.text}") for name, health in problems[:_PROBLEMS_MAX]]
    if len(problems) > _PROBLEMS_MAX:
        lines.append(f"and {len(problems) - _PROBLEMS_MAX} more: `--format '{{{{.Name}}}} {{{{.State}}}}'` shows all")
    return lines


def stack_rows(services: Sequence[ServiceRow]) -> list[Row]:
    """Return one row for each stack that any service belongs to."""
    counts = Counter(row.service.stack for row in services if row.service.stack)
    return [{"Name": name, "Services": str(counts[name]), "Orchestrator": "Swarm"} for name in sorted(counts)]


def job_total(spec: ServiceSpec) -> int | None:
    """Return how many tasks of a replicated job must complete; None for anything else."""
    return None if spec.mode.replicated_job is None else spec.mode.replicated_job.total_completions


def ports_of(service: Service) -> Sequence[PortConfig]:
    """Return the allocated ports, or the requested ones if none is allocated yet."""
    return service.ports or service.spec.endpoint_spec.ports
