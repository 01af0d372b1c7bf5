"""The routes from host names to services, each with its traffic and its certificate's state and expiry."""

from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.components import Column, Content
from pyswarm.cli.dashboard.pages.links import route_link
from pyswarm.cli.dashboard.pages.status import Status, Tone
from pyswarm.cli.dashboard.pages.urls import Request, service_url
from pyswarm.cli.dashboard.records import ClusterView, Query, RoutesQuery
from pyswarm.cli.view.services.ports import route_url, service_and_port
from pyswarm.cli.view.services.route_traffic import task_warnings, traffic_row
from pyswarm.cli.view.services.routes import (
    CertificateState,
    RouteOverview,
    RouteReport,
    certificate_failure,
    certificate_remedy,
    certificate_source,
    certificate_state,
    expiry_date,
    path_warnings,
)
from pyswarm.common.validation.route_inheritance import is_closed
from pyswarm.common.values.human import ago, human_duration
from pyswarm.common.values.route_options import format_options
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.routes import CertificateStatus

_ROUTES: Final = RoutesQuery(with_traffic=True)
_COLUMNS: Final = (
    Column("Route", "name"),
    Column("Service", "labeled long"),
    Column("Requests/min", "number"),
    Column("5xx/min", "number"),
    Column("p95", "number"),
    Column("Certificate", "nowrap"),
    Column("Expires", "labeled"),
    Column("Source", "labeled"),
    Column("Details", "wide muted"),
)
_STATES: Final[dict[CertificateState, tuple[Tone, str]]] = {
    "none": ("idle", "Plain HTTP"),
    "pending": ("busy", "Being issued"),
    "valid": ("ok", "Valid"),
    "expiring": ("warn", "Expires soon"),
    "failed": ("bad", "No certificate"),
    "expired": ("bad", "Expired"),
}


def needs(_view: ClusterView, _request: Request) -> list[Query[Any]]:
    return [_ROUTES]


def content(view: ClusterView, request: Request) -> Content:
    result = view.result(_ROUTES)
    tools = [
        ui.choices(request, {"": "All", "problems": "Problems"}),
        ui.stack_filter(view, request),
        ui.text_filter(request, "Filter routes"),
    ]
    overview = result.value or RouteOverview()
    warnings: list[Problem | str] = [
        *path_warnings(overview, routes_of_stack(view, overview, request.stack)),
        *overview.warnings,
        *task_warnings(overview.proxy_tasks, with_traffic=True),
    ]
    sections = {
        "heading": ui.heading("Routes", tools=tools),
        "proxy": ui.failure("Routes are not served.", "".join(map(str, overview.proxy_warnings))),
        "tasks": ui.warnings(warnings),
        "list": ui.card(None, ui.loaded(result, "the routes", lambda overview: _routes(view, request, overview))),
    }
    return Content("Routes", sections)


def routes_of_stack(view: ClusterView, overview: RouteOverview, stack: str) -> list[RouteReport]:
    """Return all routes if `stack` is empty."""
    services = {row.service.id for row in view.services.values() if row.service.stack == stack}
    return [report for report in overview.routes if not stack or report.service_id in services]


def route_status(report: RouteReport, now: float) -> Status:
    certificate, state = report.certificate, certificate_state(report.certificate, now)
    failure, remedy = certificate_failure(certificate, now) if certificate else "", certificate_remedy(report, now)
    detail = f"{failure}. {remedy}".rstrip() if failure else remedy
    if state == "failed" and certificate and certificate.expires_at and certificate.source != "secret":
        return Status("warn", "Renewal failed", detail)
    return Status(*_STATES[state], detail)


def _routes(view: ClusterView, request: Request, overview: RouteOverview) -> h.Node:
    if not overview.routes:
        hint = f"`{view.command} service update --publish-add HOST:PORT/https SERVICE` serves a service over HTTPS."
        return ui.empty("No routes", ui.with_code(hint))
    reports = [
        report
        for report in routes_of_stack(view, overview, request.stack)
        if ui.matches(request.query, *_texts(report, view.now))
        and (request.show != "problems" or _backend_problem(report) or route_status(report, view.now).is_problem)
    ]
    if not reports:
        return ui.no_matches(request, "routes")
    rows = [_row(view, report) for report in ui.page_of(reports, request)]
    return [ui.table(_COLUMNS, rows), ui.pager(request, len(reports))]


def _texts(report: RouteReport, now: float) -> list[str]:
    status, problem = route_status(report, now), _backend_problem(report)
    texts = [route_url(report.route), report.service_name, status.label, status.detail, certificate_source(report)]
    texts += ["Maintenance"] if report.maintenance else []
    return [*texts, f"Not serving {problem}" if problem else "", *format_options(report.route.options)]


def _backend_problem(report: RouteReport) -> str:
    if is_closed(report.route):
        return "It is closed, because it cannot inherit."
    return ". ".join(filter(None, (report.port_problem, report.port_remedy))) or report.outage


def _row(view: ClusterView, report: RouteReport) -> h.Node:
    route, status = report.route, route_status(report, view.now)
    link = route_link(route, report.published_port, view.port_access)
    cells: list[h.Node] = [
        [link, h.span(".muted")[" exact"] if route.is_exact_path else None],
        [
            h.a(href=service_url(report.service_name))[service_and_port(report.service_name, route.target_port)],
            [" ", ui.badge(Status("bad", "Not serving"))] if _backend_problem(report) else None,
            [" ", ui.badge(Status("warn", "Maintenance"))] if report.maintenance else None,
        ],
        *_traffic_cells(report),
        ui.badge(status),
        _expiry(report.certificate, view.now),
        certificate_source(report),
        [
            ui.with_code(" ".join(filter(None, (_backend_problem(report), status.detail)))),
            h.div[options] if (options := ", ".join(format_options(route.options))) else None,
        ],
    ]
    return ui.table_row(_COLUMNS, f"{route_url(route)} {route.is_exact_path}", cells)


def _traffic_cells(report: RouteReport) -> list[h.Node]:
    if not report.traffic:
        return [None, None, None]
    row = traffic_row(report.traffic)
    errors = row["ServerErrorsPerMinute"]
    return [
        f"{row['RequestsPerMinute']:,}",
        ui.badge(Status("bad", f"{errors:,}")) if errors else "0",
        row["LatencyP95"],
    ]


def _expiry(certificate: CertificateStatus | None, now: float) -> h.Node:
    if certificate is None or not certificate.expires_at:
        return None
    remaining = certificate.expires_at - now
    relative = f"in {human_duration(remaining)}" if remaining > 0 else ago(certificate.expires_at, now)
    return [h.span(".date")[expiry_date(certificate)], " ", h.span(".muted")[f"({relative.lower()})"]]
