"""The overview: what needs attention, the cluster's totals, and its nodes."""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import htpy as h
from msgspec import Struct

from pyswarm.cli.dashboard.pages import figures, node_map
from pyswarm.cli.dashboard.pages.charts import meter
from pyswarm.cli.dashboard.pages.components import (
    Content,
    badge,
    card,
    failure,
    heading,
    no_sample,
    stack_filter,
    with_code,
)
from pyswarm.cli.dashboard.pages.services import no_services
from pyswarm.cli.dashboard.pages.status import Status, Tone, node_status, service_status
from pyswarm.cli.dashboard.pages.urls import PageName, Request, node_url, service_url
from pyswarm.cli.dashboard.pages.usage import Gauge, latest, tile, usage_failure
from pyswarm.cli.dashboard.records import AlertsQuery, ClusterView, Query, Usage, UsageQuery
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.view.cluster.alerts import delivery_problem, next_step, state_summary
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1.alerts_pb2 import AlertStatus, ListAlertsResponse

_USAGE: Final = UsageQuery(with_nodes=True)
_PROBLEMS_MAX: Final = 12
_WARNINGS_MAX: Final = 8
_PAGES_WITH_PROBLEMS: Final[tuple[PageName, ...]] = ("nodes", "services", "volumes", "routes")
_WORD_START: Final = re.compile(r"(?<=[a-zA-Z])[A-Z](?=[a-z])|(?<=[a-z])(?=[A-Z]{2})")


class _Problem(Struct, frozen=True):
    status: Status
    name: str
    note: str = ""
    url: str = ""
    why_url: str = ""


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    return [_USAGE, AlertsQuery(), *node_map.needs(view, request)]


def content(view: ClusterView, request: Request) -> Content:
    rows = [row for row in view.services.values() if request.stack in ("", row.service.stack)]
    alerts, unhealthy_services = view.result(AlertsQuery()), dict(_unhealthy_services(view, rows))
    unhealthy = dict(_unhealthy_nodes(view)) | unhealthy_services
    problems = list(_problems(view, request, alerts.value or ListAlertsResponse(), unhealthy))
    usage = latest(view.result(_USAGE))
    nodes, parts = node_map.node_map(view, request, usage)
    is_healthy = alerts.value is not None and not (problems or view.warnings or view.outage or alerts.error)
    all_clear = h.span(".status.done.all-clear")["Nothing needs attention"] if is_healthy else None
    sections = {
        "heading": heading("Overview", all_clear, tools=stack_filter(view, request)),
        "problems": _problems_card(view, request, problems),
        "alerts": None if view.outage else failure("Could not load the alerts.", alerts.error),
        "totals": [usage_failure(view.result(_USAGE)), _totals(view, request, rows, len(unhealthy_services), usage)],
        "first-steps": None if view.services else card(None, no_services(view)),
        "node-map": nodes,
    }
    return Content("Overview", sections, parts)


def _problems(
    view: ClusterView, request: Request, response: ListAlertsResponse, unhealthy: dict[str, _Problem]
) -> Iterator[_Problem]:
    """Yield the alerts, and the `unhealthy` nodes and services (by id) that have none.

    A status changes at once and covers more than the rules do, such as a service that waits for another one.
    """
    alerts = [alert for alert in response.alerts if _is_in_stack(alert, request.stack)]
    # Every service lacks replicas while it starts. Its status distinguishes that from a problem.
    alerts = [alert for alert in alerts if (alert.rule, alert.state) != ("PyswarmReplicasMissing", "pending")]
    yield from (_alert_problem(alert, view.now) for alert in alerts)
    subject_ids = {_object_id(alert) for alert in alerts}
    yield from (problem for id, problem in unhealthy.items() if id not in subject_ids)
    for delivery in response.failed_deliveries:
        message, remedy = delivery_problem(delivery, view.now)
        yield _Problem(Status("bad", "Not delivered", f"{message.rstrip('.')}. {remedy}"), delivery.destination)


def _object_id(alert: AlertStatus) -> str:
    """The subject of a node's condition is NODE_ID/TYPE."""
    return alert.subject_id.partition("/")[0]


def _is_in_stack(alert: AlertStatus, stack: str) -> bool:
    """Problems of the whole cluster concern every stack."""
    if stack and alert.subject_kind == "volume":
        return alert.subject_name.startswith(f"{stack}_")
    return not stack or alert.stack in ("", stack)


def _alert_problem(alert: AlertStatus, now: float) -> _Problem:
    tone: Tone = "idle" if alert.state == "silenced" else "bad" if alert.severity == "critical" else "warn"
    label = _WORD_START.sub(lambda match: f" {match[0].lower()}", alert.rule.removeprefix("Pyswarm"))
    name, note = alert.subject_name, figures.age(alert.since, now)
    if alert.state != "firing":
        note += f", {state_summary(alert, now)}"
    url, why_url = "", ""
    match alert.subject_kind:
        case "service":
            url, why_url = service_url(name), service_url(name, "why")
        case "node":
            url, why_url = node_url(_object_id(alert)), node_url(_object_id(alert), "why")
        case "volume" | "target":
            url = Request("volumes", tab="managed", query=name if alert.subject_kind == "volume" else "").url
        case "route" | "certificate":
            url = Request("routes", query=name.partition("/")[0]).url
    detail = alert.summary if why_url else f"{alert.summary.rstrip('.')}. {next_step(alert)}"
    return _Problem(Status(tone, label, detail), name, note, url, why_url)


def _unhealthy_services(view: ClusterView, rows: Sequence[ServiceRow]) -> Iterator[tuple[str, _Problem]]:
    for row in rows:
        status, name = service_status(row, view.tasks_of_service(row.service.id)), row.service.spec.name
        if status.is_problem:
            note = "job" if row.service.spec.mode.is_job else f"{row.running}/{row.desired}"
            yield row.service.id, _Problem(status, name, note, service_url(name), service_url(name, "why"))


def _unhealthy_nodes(view: ClusterView) -> Iterator[tuple[str, _Problem]]:
    for node in view.nodes.values():
        status = node_status(node, view.tasks_of_node(node.id))
        if status.is_problem:
            is_ready = node.status.state is NodeState.READY
            note = "" if is_ready else figures.age(node.status.changed_at, view.now)
            yield node.id, _Problem(status, node_name(node), note, node_url(node.id), node_url(node.id, "why"))


def _problems_card(view: ClusterView, request: Request, problems: Sequence[_Problem]) -> h.Node:
    total = len(problems) + len(view.warnings)
    if not total:
        return None
    warnings = [_Problem(Status("warn", "Warning", warning), "Cluster") for warning in view.warnings[:_WARNINGS_MAX]]
    worst_first = sorted(problems, key=lambda problem: (problem.status.tone != "bad", problem.status.tone == "idle"))
    items = [_problem_item(problem) for problem in (*worst_first[:_PROBLEMS_MAX], *warnings)]
    if len(problems) > _PROBLEMS_MAX:
        links = [
            [" · ", h.a(href=Request(page, stack=request.stack, show="problems").url)[page.title()]]
            for page in _PAGES_WITH_PROBLEMS
        ]
        more = with_code(f"{len(problems) - _PROBLEMS_MAX:,} more: `{view.command} alerts`")
        items.append(h.li(".more")[more, links])
    return card(["Needs attention ", h.span(".count")[f"{total:,}"]], h.ul(".problems")[items])


def _problem_item(problem: _Problem) -> h.Node:
    name = h.a(href=problem.url)[problem.name] if problem.url else problem.name
    return h.li(data_row=bool(problem.url), data_key=f"{problem.name} {problem.status.label}")[
        badge(problem.status),
        h.span(".subject")[name, " ", h.span(".muted")[problem.note]],
        h.span(".detail")[with_code(problem.status.detail)],
        h.a(".button.small", href=problem.why_url, data_shortcut="w")["Why"] if problem.why_url else None,
    ]


def _totals(view: ClusterView, request: Request, rows: Sequence[ServiceRow], unhealthy: int, usage: Usage) -> h.Node:
    ready = sum(node.status.state is NodeState.READY for node in view.nodes.values())
    long_running = [row for row in rows if not row.service.spec.mode.is_job]
    running = sum(row.running for row in long_running)
    desired = sum(row.desired - row.completed_replicas for row in long_running)
    # Nodes without a sample are also left out of the capacity, so that they do not count as idle.
    samples = [sample for sample in usage.nodes.values() if sample.HasField("usage")]
    cpu = Gauge(sum(s.usage.cpu_cores for s in samples), sum(s.cpu_total_cores for s in samples))
    memory = Gauge(sum(s.usage.memory_bytes for s in samples), sum(s.memory_total_bytes for s in samples))
    services_url = Request("services", stack=request.stack).url
    return h.div(".tiles.totals")[
        _count_tile("Nodes", ready, len(view.nodes), "ready", Request("nodes").url),
        _count_tile("Services", len(rows) - unhealthy, len(rows), "healthy", services_url),
        _count_tile("Tasks", running, desired, "running", services_url),
        _usage_tile("CPU", cpu, f"of {figures.core_count(cpu.total)}"),
        _usage_tile("Memory", memory, f"of {figures.memory(memory.total)}"),
    ]


def _count_tile(label: str, good: int, total: int, adjective: str, url: str) -> h.Node:
    bar = meter(good / total if total else None, kind="short" if good < total else "complete")
    return tile(label, f"{good:,}", f"of {total:,} {adjective}", bar, url=url)


def _usage_tile(label: str, gauge: Gauge, note: str) -> h.Node:
    if gauge.ratio is None:
        return tile(label, no_sample(), "no samples", meter(None), url=Request("nodes").url)
    return tile(label, figures.percent(gauge.ratio), note, meter(gauge.ratio), url=Request("nodes").url)
