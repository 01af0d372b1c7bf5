"""The list of services, grouped by stack, and the cells that a service's own page shares with it."""

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages import crashes, links
from pyswarm.cli.dashboard.pages.charts import meter
from pyswarm.cli.dashboard.pages.components import Column, Content
from pyswarm.cli.dashboard.pages.status import is_updating, service_status
from pyswarm.cli.dashboard.pages.urls import Request, service_url, stack_url
from pyswarm.cli.dashboard.pages.usage import latest, usage_cells, usage_failure
from pyswarm.cli.dashboard.records import ClusterView, Query, Usage, UsageQuery
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.view.services.service_rows import job_total, ports_of
from pyswarm.common.values.human import plural
from pyswarm.common.values.image_reference import without_digest
from pyswarm.common.values.routes import format_address
from pyswarm.proto.model.objects import Service

_USAGE: Final = UsageQuery(with_services=True)
_COLUMNS: Final = (
    Column("Service", "name"),
    Column("Status", "state"),
    Column("Replicas", "labeled"),
    Column("Image", "image"),
    Column("Ports"),
    Column("CPU cores", "number"),
    Column("Memory", "number"),
)


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    rows = ui.page_of(_selected_rows(view, request), request)
    statuses = (service_status(row, view.tasks_of_service(row.service.id)) for row in rows)
    return [_USAGE, *crashes.needs(statuses), *links.needs(row.service for row in rows)]


def content(view: ClusterView, request: Request) -> Content:
    tools = [
        ui.choices(request, {"": "All", "problems": "Problems"}),
        ui.stack_filter(view, request),
        ui.text_filter(request, "Filter services"),
    ]
    count = h.span(".count")[f"{len(_selected_rows(view, request)):,}"]
    return Content(
        "Services", {"heading": ui.heading("Services", count, tools=tools), "list": service_list(view, request)}
    )


def service_list(view: ClusterView, request: Request) -> h.Node:
    if rows := _selected_rows(view, request):
        grouped = _grouped_rows(view, ui.page_of(rows, request), latest(view.result(_USAGE)))
        body: h.Node = [ui.table(_COLUMNS, grouped), ui.pager(request, len(rows))]
    else:
        body = ui.no_matches(request, "services") if view.services else no_services(view)
    return [usage_failure(view.result(_USAGE)), ui.card(None, body)]


def no_services(view: ClusterView) -> h.Node:
    return ui.empty("No services yet", ["Deploy a stack: ", h.code[f"{view.command} stack deploy -c stack.yaml NAME"]])


def service_matches(query: str, service: Service, *other_texts: str) -> bool:
    labels = (f"{key}={value}" for key, value in service.spec.labels.items() if "=" in query)
    is_id = len(query) >= 4 and service.id.startswith(query)
    return is_id or ui.matches(query, service.spec.name, service.stack, image_name(service), *labels, *other_texts)


def image_name(service: Service) -> str:
    return without_digest(service.spec.task_template.container_spec.image)


def replicas(row: ServiceRow) -> h.Node:
    spec = row.service.spec
    if spec.mode.is_job:
        total = job_total(spec) or row.completed + row.desired
        return [f"{row.completed:,}/{total:,} ", h.span(".muted")["completed"]]
    if row.completed_replicas and not row.running:
        return [f"{row.completed_replicas:,}/{row.desired:,} ", h.span(".muted")["completed"]]
    note = "global" if spec.mode.is_per_node else ""
    if spec.autoscale is not None:
        note = f"auto {spec.autoscale.min_replicas}-{spec.autoscale.max_replicas}"
        note += ", at its maximum" if row.is_at_autoscale_max else ""
    return [f"{row.running:,}/{row.desired:,} ", h.span(".muted")[note] if note else None]


def update_progress(view: ClusterView, row: ServiceRow) -> h.Node:
    if not is_updating(row.service) or not row.desired:
        return None
    updated = min(view.tasks_of_service(row.service.id).up_to_date, row.desired)
    return h.span(".progress")[meter(updated / row.desired, kind="update"), f"{updated:,} of {row.desired:,}"]


def _selected_rows(view: ClusterView, request: Request) -> list[ServiceRow]:
    rows = [row for row in view.services.values() if _is_selected(view, row, request)]
    return sorted(rows, key=lambda row: (not row.service.stack, row.service.stack))


def _is_selected(view: ClusterView, row: ServiceRow, request: Request) -> bool:
    if request.stack not in ("", row.service.stack):
        return False
    if not request.query and request.show != "problems":
        return True
    status = service_status(row, view.tasks_of_service(row.service.id))
    if request.show == "problems" and not status.is_problem:
        return False
    routes = row.service.spec.endpoint_spec.routes
    ports = [*(str(port.published_port) for port in ports_of(row.service)), *map(format_address, routes)]
    return service_matches(request.query, row.service, status.label, status.detail, *ports)


def _grouped_rows(view: ClusterView, rows: Sequence[ServiceRow], usage: Usage) -> Iterator[h.Node]:
    has_stacks = any(row.service.stack for row in rows)
    for stack, group in groupby(rows, key=lambda row: row.service.stack):
        members = list(group)
        if has_stacks:
            yield h.tr(".group", data_key=f"stack:{stack}")[
                h.th(colspan=len(_COLUMNS), scope="rowgroup", data_note=plural(len(members), "service"))[
                    h.a(href=stack_url(stack))[stack] if stack else "Not in a stack"
                ]
            ]
        yield from (_row(view, row, usage) for row in members)


def _row(view: ClusterView, row: ServiceRow, usage: Usage) -> h.Node:
    service, name = row.service, row.service.spec.name
    status = service_status(row, view.tasks_of_service(service.id))
    keys = [ui.shortcut("l", service_url(name, "logs")), ui.shortcut("w", service_url(name, "why"))]
    cells: list[h.Node] = [
        [h.a(href=service_url(name))[name], keys],
        [ui.badge(status), update_progress(view, row), crashes.details(view, status)],
        replicas(row),
        image_name(service),
        links.endpoint_links(view, service, limit=2),
        *(usage_cells(usage.services.get(service.id)) if row.running else [None, None]),
    ]
    return ui.table_row(_COLUMNS, service.id, cells)
