"""A service's page: its status, its actions and its tabs. The first tab has charts with deploys marked."""

from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.actions import service_actions
from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages import crashes, figures, links, services, tasks
from pyswarm.cli.dashboard.pages.components import Content
from pyswarm.cli.dashboard.pages.events import event_list
from pyswarm.cli.dashboard.pages.spec import spec_panel
from pyswarm.cli.dashboard.pages.status import Status, service_status
from pyswarm.cli.dashboard.pages.urls import Request, service_url, stack_url
from pyswarm.cli.dashboard.pages.usage import history_plot, latest, measured, sampled_share, tile, usage_failure
from pyswarm.cli.dashboard.pages.why import why_panel, why_summary
from pyswarm.cli.dashboard.records import (
    ClusterView,
    EventsQuery,
    HistoryQuery,
    Query,
    RestrictionQuery,
    UsageQuery,
    WhyQuery,
)
from pyswarm.cli.records import ServiceRow
from pyswarm.proto.model.objects import Service

_TABS: Final = ("tasks", "logs", "events", "spec", "why")
_DEPLOY_MARKS_MAX: Final = 20


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    row = _find(view, request.name)
    if row is None:
        return []
    service, tab = row.service, ui.current_tab(request, _TABS)
    queries: list[Query[Any]] = [RestrictionQuery(service.id), *links.needs([service])]
    if tab == "why" or service_status(row, view.tasks_of_service(service.id)).is_problem:
        queries.append(WhyQuery(service.id))
    if tab == "tasks":
        queries += [_usage_query(service), _history_query(service), _deploys_query(service)]
        queries += tasks.needs(view, tasks.tasks_query(request, service_id=service.id))
        queries += crashes.needs(_crash_status(view, request, row))
    if tab == "events":
        queries.append(EventsQuery(service=service.spec.name))
    return queries


def content(view: ClusterView, request: Request) -> Content:
    row = _find(view, request.name)
    if row is None:
        scope = ", or it is outside your stacks" if view.viewer.stacks else ""
        return ui.not_found(
            "Service not found", f"There is no service {request.name}. It may have been removed{scope}."
        )
    service, name, tab = row.service, row.service.spec.name, ui.current_tab(request, _TABS)
    status = service_status(row, view.tasks_of_service(service.id))
    trail = [("Services", Request("services").url)]
    if service.stack:
        trail.append((service.stack, stack_url(service.stack)))
    buttons = ui.action_buttons(service_actions(view, service))
    sections = {
        "heading": [ui.heading(name, ui.badge(status), trail=trail, tools=buttons), _facts(view, row)],
        "problem": why_summary(view, service.id, status, service_url(name, "why")),
        "crash": [crashes.output_card(view, s) for s in _crash_status(view, request, row)] if tab == "tasks" else None,
        "tabs": ui.tabs(request, tab, _TABS),
        "charts": _charts(view, row) if tab == "tasks" else None,
        f"tab-{tab}": _panel(view, request, row, tab),
    }
    return Content(name, sections)


def _find(view: ClusterView, name: str) -> ServiceRow | None:
    return next((row for row in view.services.values() if row.service.spec.name == name), view.services.get(name))


def _crash_status(view: ClusterView, request: Request, row: ServiceRow) -> list[Status]:
    """Return the status of the ended task that explains the service's problem, if any.

    The task list is searched too, because the task counts omit old failures.
    """
    status = service_status(row, view.tasks_of_service(row.service.id))
    candidates = [status, *tasks.statuses(view, tasks.tasks_query(request, service_id=row.service.id))]
    return [candidate for candidate in candidates if candidate.ended_task_id][:1] if status.is_problem else []


def _usage_query(service: Service) -> UsageQuery:
    return UsageQuery(with_services=True, services=(service.id,))


def _history_query(service: Service) -> HistoryQuery:
    return HistoryQuery(services=(service.id,))


def _deploys_query(service: Service) -> EventsQuery:
    return EventsQuery(kind="service", service=service.spec.name)


def _facts(view: ClusterView, row: ServiceRow) -> h.Node:
    service = row.service
    deployed_at = service.update_status.started_at or service.created_at
    schedule = service.spec.schedule
    return ui.facts(
        [
            ("Replicas", services.replicas(row)),
            ("Update", services.update_progress(view, row)),
            ("Schedule", h.code[schedule.expression] if schedule else None),
            ("Image", h.span(".mono")[services.image_name(service)]),
            ("Ports", links.endpoint_links(view, service, limit=8)),
            ("Deployed", figures.age(deployed_at, view.now)),
        ]
    )


def _charts(view: ClusterView, row: ServiceRow) -> h.Node:
    service, result = row.service, view.result(_usage_query(row.service))
    sample = latest(result).services.get(service.id)
    usage = measured(sample)
    cpu: h.Node = ui.no_sample()
    memory: h.Node = ui.no_sample()
    cpu_note = memory_note = "no recent sample" if row.running else "no task runs"
    if usage is not None:
        cpu, memory = figures.cores(usage.cpu_cores), figures.memory(usage.memory_bytes)
        cpu_note = f"of {figures.core_count(usage.cpu_limit_cores)}" if usage.cpu_limit_cores else "cores"
        memory_note = f"of {figures.memory(usage.memory_limit_bytes)}" if usage.memory_limit_bytes else ""
    is_partial = sample is not None and 0 < sample.sampled_tasks < sample.running_tasks
    history, deploys = view.result(_history_query(service)), _deploy_times(view, service)
    return [
        usage_failure(result),
        h.div(".tiles.charts")[
            tile("CPU", cpu, cpu_note, history_plot(history, "cores", now=view.now, deploys=deploys)),
            tile("Memory", memory, memory_note, history_plot(history, "bytes", now=view.now, deploys=deploys)),
            tile(
                "Replicas",
                f"{row.running:,}",
                f"of {row.desired:,} running",
                history_plot(history, "tasks", now=view.now, deploys=deploys),
            ),
        ],
        h.p(".footnote")[
            h.span[f"Only {sampled_share(sample)}." if sample and is_partial else None],
            h.span[h.i(".deploy-key"), "Deploy"] if history.value else None,
        ],
    ]


def _deploy_times(view: ClusterView, service: Service) -> list[float]:
    """Return when the service was created and got new task templates, as far as the event history goes back."""
    events = view.result(_deploys_query(service)).value or ()
    times = {event.at for event in events if event.id == service.id and "version.new" in event.attributes}
    started_at = service.update_status.started_at
    if started_at and not any(abs(time - started_at) < 30 for time in times):
        times.add(started_at)
    return sorted({service.created_at, *times})[-_DEPLOY_MARKS_MAX:]


def _panel(view: ClusterView, request: Request, row: ServiceRow, tab: str) -> h.Node:
    service = row.service
    if tab == "logs":
        return h.div(".card.logs", data_logs=f"service:{service.id}", data_key=service.id)
    if tab == "events":
        return event_list(view, request, EventsQuery(service=service.spec.name))
    if tab == "spec":
        return spec_panel(view, row)
    if tab == "why":
        return why_panel(view, service.id)
    return tasks.task_list(view, request, tasks.tasks_query(request, service_id=service.id))
