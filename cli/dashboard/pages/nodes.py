"""The list of nodes with their usage and reservations, the single points of failure, and the managers' Raft status."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.components import Column, Content
from pyswarm.cli.dashboard.pages.status import Status, node_role, node_status
from pyswarm.cli.dashboard.pages.urls import Request, node_url
from pyswarm.cli.dashboard.pages.usage import gauge_bar, gauge_legend, latest, node_gauges, usage_failure
from pyswarm.cli.dashboard.records import ClusterView, Query, RaftQuery, SinglePointsQuery, Usage, UsageQuery
from pyswarm.cli.view.cluster.node_loss import NO_SINGLE_POINT, loss_summary, unchecked_text
from pyswarm.cli.view.cluster.nodes import node_warnings, plain_label
from pyswarm.cli.view.cluster.raft import HELD, RAFT_COLUMNS, quorum_text, why_no_quorum
from pyswarm.cli.view.cluster.unreachable_managers import unreachable_manager_warnings
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import Role

_USAGE: Final = UsageQuery(with_nodes=True)
_COLUMNS: Final = (
    Column("Node", "name"),
    Column("Status", "state"),
    Column("Role"),
    Column("Address", "muted"),
    Column("Tasks", "number"),
    Column("CPU", "usage"),
    Column("Memory", "usage"),
    Column("Disk", "usage"),
)
_FILTERS: Final = {"": "All", "problems": "Problems", "managers": "Managers", "workers": "Workers"}
_LOSS_COLUMNS: Final = (Column("Node", "name"), Column("Without it", "wide"))
_LOSSES_MAX: Final = 20
_RAFT_FIGURES: Final = ("TERM", "COMMIT", "LAG", "LAST CONTACT", "JOURNAL")
_RAFT_COLUMNS: Final = (
    Column("Manager", "name"),
    Column("Role", "state"),
    *(Column(heading.capitalize(), "number") for heading in _RAFT_FIGURES),
)


def needs(_view: ClusterView, _request: Request) -> list[Query[Any]]:
    return [_USAGE, RaftQuery(), SinglePointsQuery()]


def content(view: ClusterView, request: Request) -> Content:
    nodes = [node for node in view.nodes.values() if _is_selected(view, node, request)]
    usage = latest(view.result(_USAGE))
    rows = [_row(view, node, usage) for node in ui.page_of(nodes, request)]
    body = [ui.table(_COLUMNS, rows), ui.pager(request, len(nodes))] if nodes else ui.no_matches(request, "nodes")
    tools = [ui.choices(request, _FILTERS), ui.text_filter(request, "Filter by name or label")]
    sections = {
        "heading": ui.heading("Nodes", h.span(".count")[f"{len(nodes):,}"], tools=tools),
        "warnings": ui.warnings(_warnings(view, nodes)),
        "list": [usage_failure(view.result(_USAGE)), ui.card(None, body), gauge_legend() if nodes else None],
        "raft": raft_card(view),
        "single-points": _single_points_card(view),
    }
    return Content("Nodes", sections)


def node_matches(query: str, node: Node, *other_texts: str) -> bool:
    if not query or (len(query) >= 4 and node.id.startswith(query)):
        return True
    labels = (f"{key}={value}" for key, value in node.spec.labels.items())
    return ui.matches(query, node.spec.name, node.description.hostname, node.status.addr, *labels, *other_texts)


def _warnings(view: ClusterView, nodes: Sequence[Node]) -> list[Problem | str]:
    statuses = (node.manager_status for node in view.nodes.values())
    leader_addr = next((status.addr for status in statuses if status and status.leader), "")
    return [*unreachable_manager_warnings(nodes, leader_addr), *node_warnings(nodes)]


def raft_card(view: ClusterView) -> h.Node:
    result = view.result(RaftQuery())
    quorum = None
    if result.value is not None and not result.error:
        tone = "ok" if result.value["Quorum"] == HELD else "bad"
        quorum = h.span(class_=f"status {tone}")[f"Quorum {quorum_text(result.value)}"]
    return ui.card("Raft", ui.loaded(result, "the Raft status", _raft_table), aside=quorum)


def _single_points_card(view: ClusterView) -> h.Node:
    result = view.result(SinglePointsQuery())
    report = result.value
    if report is None or result.error:
        return ui.failure("Could not load the single points of failure.", result.error)
    rows = []
    for loss in report.losses[:_LOSSES_MAX]:
        link = h.a(href=node_url(loss.node_ids[0]))[loss.node_names[0]]
        rows.append(ui.table_row(_LOSS_COLUMNS, f"without {loss.node_ids[0]}", [link, loss_summary(loss)]))
    body = [ui.table(_LOSS_COLUMNS, rows)] if rows else []
    if omitted := report.losses[_LOSSES_MAX:]:
        body.append(h.p(".notice")[ui.with_code(f"{len(omitted):,} more: `{view.command} why --each`")])
    if report.unchecked_nodes:
        body.append(ui.failure("The list is incomplete.", f"{unchecked_text(report)}."))
    details = ui.with_code(f"Details: `{view.command} why --without NODE`")
    return ui.card(
        "Single points of failure", body or ui.empty("None", f"{NO_SINGLE_POINT.capitalize()}."), aside=details
    )


def _is_selected(view: ClusterView, node: Node, request: Request) -> bool:
    if request.show == "problems" and not node_status(node, view.tasks_of_node(node.id)).is_problem:
        return False
    role = {"managers": Role.MANAGER, "workers": Role.WORKER}.get(request.show, node.role)
    if node.role is not role or not request.query:
        return node.role is role
    status = node_status(node, view.tasks_of_node(node.id))
    return node_matches(request.query, node, status.label, status.detail, node_role(node))


def _row(view: ClusterView, node: Node, usage: Usage) -> h.Node:
    tasks = view.tasks_of_node(node.id)
    status, gauges = node_status(node, tasks), node_gauges(node, tasks, usage)
    plain = plain_label(node) if len(view.nodes) > 1 else ""
    cells: list[h.Node] = [
        [h.a(href=node_url(node.id))[node_name(node)], ui.shortcut("w", node_url(node.id, "why"))],
        [ui.badge(status), h.p(".detail")[ui.with_code(status.detail)] if status.detail else None],
        node_role(node),
        [node.status.addr, h.p(".detail")[f"Unencrypted: {plain}"] if plain else None],
        f"{tasks.running:,}",
        *(gauge_bar(gauge, gauges.missing_reason) for gauge in (gauges.cpu, gauges.memory, gauges.disk)),
    ]
    return ui.table_row(_COLUMNS, node.id, cells)


def _raft_table(status: Mapping[str, Any]) -> h.Node:
    cause, remedy = why_no_quorum(status) or ("", "")
    figures = [column for column in RAFT_COLUMNS if column.header in _RAFT_FIGURES]
    rows = [
        ui.table_row(
            _RAFT_COLUMNS,
            member["RaftID"],
            [
                h.a(href=node_url(member["NodeID"]))[member["Hostname"] or member["NodeID"]],
                [
                    ui.badge(Status("bad" if member["Role"] == "Unreachable" else "ok", member["Role"])),
                    h.p(".detail")[member["Error"]] if member["Error"] else None,
                ],
                *(column.cell(member) for column in figures),
            ],
        )
        for member in status["Members"]
    ]
    return [ui.failure(f"No quorum: {cause}.", remedy), ui.table(_RAFT_COLUMNS, rows)]
