"""A stack's page: its actions, its lock, the release under way, and tabs with its history, services and logs."""

from collections.abc import Sequence
from typing import Any, Final

import htpy as h
from msgspec.structs import replace

from pyswarm.cli.dashboard.actions import Action, backup_action, maintenance_action, stack_actions
from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages import links, releases, services
from pyswarm.cli.dashboard.pages.components import Content
from pyswarm.cli.dashboard.pages.figures import age
from pyswarm.cli.dashboard.pages.routes import routes_of_stack
from pyswarm.cli.dashboard.pages.status import stack_status
from pyswarm.cli.dashboard.pages.urls import Request
from pyswarm.cli.dashboard.records import ClusterView, Query, ReleasesQuery, RoutesQuery
from pyswarm.cli.records import ServiceRow
from pyswarm.common.rules.releases import StackHistory, describe_hand_changes
from pyswarm.proto.model.routes import Maintenance
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.users import UserRole

_TABS: Final = ("releases", "services", "logs")
_HAND_CHANGES_MAX: Final = 20


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    stack, tab = request.name, ui.current_tab(request, _TABS)
    history = view.result(ReleasesQuery(stack)).value or StackHistory()
    queries: list[Query[Any]] = [ReleasesQuery(stack), *releases.progress_needs(stack, history)]
    queries += links.needs(row.service for row in view.services.values() if row.service.stack == stack)
    if tab == "releases":
        queries += releases.history_needs(stack, history)
    if tab == "services":
        queries += services.needs(view, replace(request, stack=stack))
    return queries


def content(view: ClusterView, request: Request) -> Content:
    stack, tab = request.name, ui.current_tab(request, _TABS)
    result = view.result(ReleasesQuery(stack))
    history = result.value or StackHistory()
    rows = [row for row in view.services.values() if row.service.stack == stack]
    if not rows and result.value is None and result.error:
        return ui.not_found("Stack not found", ui.sentence(result.error))

    status = ui.badge(stack_status(view, rows)) if rows else None
    buttons = ui.action_buttons(_actions(view, stack, history, rows)) if result.value is not None else None
    sections = {
        "heading": ui.heading(stack, status, trail=[("Stacks", Request("stacks").url)], tools=buttons),
        "notices": [
            ui.failure("Could not load the releases.", result.error) if tab != "releases" else None,
            _maintenance_notice(_maintenance(view, stack, rows), view.now),
            _lock(history, view.now),
            _hand_changes(history),
        ],
        "under-way": releases.progress_cards(view, stack, history),
        "tabs": ui.tabs(request, tab, _TABS),
        f"tab-{tab}": _panel(view, request, tab),
    }
    return Content(stack, sections)


def _actions(view: ClusterView, stack: str, history: StackHistory, rows: Sequence[ServiceRow]) -> list[Action]:
    actions = stack_actions(view, stack, history)
    if _has_routes(rows):
        actions.append(maintenance_action(view, stack, is_in_maintenance=bool(_maintenance(view, stack, rows))))
    mounts = (mount for row in rows for mount in mounts_of(row.spec.task_template))
    if any(mount.type is MountType.VOLUME for mount in mounts):
        actions.append(backup_action(view, stack))
    return actions


def _has_routes(rows: Sequence[ServiceRow]) -> bool:
    return any(row.spec.endpoint_spec.routes for row in rows)


def _maintenance(view: ClusterView, stack: str, rows: Sequence[ServiceRow]) -> Maintenance | None:
    overview = view.result(RoutesQuery()).value if _has_routes(rows) else None
    reports = routes_of_stack(view, overview, stack) if overview else ()
    return next((report.maintenance for report in reports if report.maintenance), None)


def _maintenance_notice(maintenance: Maintenance | None, now: float) -> h.Node:
    if maintenance is None:
        return None
    return ui.failure(
        "Visitors get a maintenance page.", f"It was put up by {maintenance.user} {age(maintenance.since, now)}."
    )


def _lock(history: StackHistory, now: float) -> h.Node:
    if (lock := history.lock) is None:
        return None
    return ui.failure(f"Locked by {lock.user} {age(lock.since, now)}, so deploys are refused:", lock.reason or ".")


def _hand_changes(history: StackHistory) -> h.Node:
    lines = list(describe_hand_changes(history.changed_services))
    if not lines:
        return None
    title = h.span(".status.warn")["Changed by hand. A deploy or a rollback may overwrite this."]
    return h.div(".callout.warn")[title, ui.bounded_list(lines, _HAND_CHANGES_MAX)]


def _panel(view: ClusterView, request: Request, tab: str) -> h.Node:
    stack = request.name
    if tab == "logs":
        return h.div(".card.logs", data_logs=f"stack:{stack}")
    if tab == "services":
        return services.service_list(view, replace(request, stack=stack))
    result = view.result(ReleasesQuery(stack))
    note = "Viewers do not see that the value of a variable, or another that may be a password, has changed."
    return [
        ui.card(None, ui.loaded(result, "the releases", lambda each: releases.history_table(view, stack, each))),
        h.p(".footnote")[note] if view.viewer.role is UserRole.VIEWER else None,
    ]
