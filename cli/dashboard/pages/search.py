"""Search: services and nodes by name, image, address, label or id, and a task by its name or id."""

from collections.abc import Sequence
from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.components import Content
from pyswarm.cli.dashboard.pages.nodes import node_matches
from pyswarm.cli.dashboard.pages.services import image_name, service_matches
from pyswarm.cli.dashboard.pages.status import node_role, node_status, service_status
from pyswarm.cli.dashboard.pages.urls import Request, node_url, service_url, task_url
from pyswarm.cli.dashboard.records import ClusterView, Query, WhyQuery
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.view.table import SHORT_ID
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.model.objects import Node

_RESULTS_PER_KIND: Final = 20


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    query = _task_query(view, request.query.strip())
    return [query] if query else []


def content(view: ClusterView, request: Request) -> Content:
    text = request.query.strip()
    hint = "Search by name, image, address, label (key=value) or id. For a task, type SERVICE.SLOT or its id."
    if not text:
        body = ui.card(None, ui.empty("Find a service, task or node", hint))
        return Content("Search", {"heading": ui.heading("Search"), "results": body})
    rows = [row for row in view.services.values() if service_matches(text, row.service)]
    rows.sort(key=lambda row: _rank(text, row.service.spec.name))
    nodes = [node for node in view.nodes.values() if node_matches(text, node)]
    nodes.sort(key=lambda node: _rank(text, node_name(node)))
    service_items = [_service_item(view, row) for row in rows[:_RESULTS_PER_KIND]]
    node_items = [_node_item(view, node) for node in nodes[:_RESULTS_PER_KIND]]
    groups = [
        _task_group(view, text),
        _group("Services", service_items, len(rows), Request("services", query=text)),
        _group("Nodes", node_items, len(nodes), Request("nodes", query=text)),
    ]
    results = groups if any(groups) else ui.card(None, ui.empty(f"Nothing matches “{text}”", hint))
    return Content("Search", {"heading": ui.heading("Search"), "results": results})


def _task_query(view: ClusterView, text: str) -> WhyQuery | None:
    """Return the query that resolves the text, if it could name a task. There are too many tasks to search here."""
    service, _, slot = text.rpartition(".")
    is_id = len(text) >= SHORT_ID and text.isascii() and text.isalnum()
    is_slot = slot.isascii() and slot.isdigit() and any(r.service.spec.name == service for r in view.services.values())
    return WhyQuery(text) if is_id or is_slot else None


def _task_group(view: ClusterView, text: str) -> h.Node:
    query = _task_query(view, text)
    explanation = view.result(query).value if query else None
    if explanation is None or explanation.kind != "task":
        return None
    item = _item(task_url(explanation.id), explanation.name, explanation.state, None)
    return ui.card("Task", h.ul(".results")[item])


def _rank(text: str, name: str) -> tuple[bool, bool]:
    """Exact names come first, then names that contain the text, then matches in other fields."""
    return name.casefold() != text.casefold(), not ui.matches(text, name)


def _group(title: str, items: Sequence[h.Node], total: int, list_request: Request) -> h.Node:
    if not items:
        return None
    more = h.a(href=list_request.url)[f"Show all {total:,}"] if total > len(items) else None
    return ui.card(title, h.ul(".results")[items], aside=more)


def _service_item(view: ClusterView, row: ServiceRow) -> h.Node:
    name, status = row.service.spec.name, service_status(row, view.tasks_of_service(row.service.id))
    keys = [ui.shortcut("l", service_url(name, "logs")), ui.shortcut("w", service_url(name, "why"))]
    return _item(service_url(name), name, image_name(row.service), [ui.badge(status), keys])


def _node_item(view: ClusterView, node: Node) -> h.Node:
    status = [ui.badge(node_status(node, view.tasks_of_node(node.id))), ui.shortcut("w", node_url(node.id, "why"))]
    return _item(node_url(node.id), node_name(node), f"{node_role(node)} · {node.status.addr}", status)


def _item(url: str, name: str, note: str, status: h.Node) -> h.Node:
    return h.li(data_row=True, data_key=url)[h.a(href=url)[name], h.span(".muted")[note], status]
