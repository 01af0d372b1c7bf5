"""The overview's node map: a card with tasks for each node, or in a large cluster a small cell for each node."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

import htpy as h
from markupsafe import Markup, escape

from pyswarm.cli.dashboard.pages.charts import Series, sparkline
from pyswarm.cli.dashboard.pages.components import badge, card, failure, page_of, pager, placeholder, shortcut
from pyswarm.cli.dashboard.pages.figures import age, percent
from pyswarm.cli.dashboard.pages.status import Status, node_role, node_status
from pyswarm.cli.dashboard.pages.tasks import display_name, status_in
from pyswarm.cli.dashboard.pages.urls import Request, node_url, task_url
from pyswarm.cli.dashboard.pages.usage import gauge_bar, gauge_legend, node_gauges
from pyswarm.cli.dashboard.records import ClusterView, HistoryQuery, Query, TaskPage, TasksQuery, Usage
from pyswarm.cli.records import TaskList
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.human import plural
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.states import NodeState

CARDS_MAX: Final = 100
CHIPS_MAX: Final = 2000
"""With more tasks than this, cards show only counts. This keeps a page under 10,000 elements."""
CELLS_PER_PAGE: Final = 6000

_CHIPS_PER_CARD: Final = 36
_CELLS_PER_FRAGMENT: Final = 250
_SPARKLINE_POINTS: Final = 30
_SERVICE_COLOURS: Final = 8
_LOAD_LEVELS: Final = 4


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    if len(view.nodes) > CARDS_MAX:
        return []
    tasks_query = _tasks_query(view, request)
    return [_history_query(view), *([tasks_query] if tasks_query else [])]


def node_map(view: ClusterView, request: Request, usage: Usage) -> tuple[h.Node, dict[str, h.Node]]:
    """Return the section and its fragments, which are separate so that a change to one node does not resend all."""
    return _cards(view, request, usage) if len(view.nodes) <= CARDS_MAX else _cells(view, request, usage)


def _history_query(view: ClusterView) -> HistoryQuery:
    return HistoryQuery(nodes=tuple(view.nodes), max_points=_SPARKLINE_POINTS)


def _tasks_query(view: ClusterView, request: Request) -> TasksQuery | None:
    rows = [row for row in view.services.values() if request.stack in ("", row.service.stack)]
    if sum(max(row.running, row.desired) for row in rows) > CHIPS_MAX:
        return None
    return TasksQuery(stack=request.stack, limit=CHIPS_MAX)


def _cards(view: ClusterView, request: Request, usage: Usage) -> tuple[h.Node, dict[str, h.Node]]:
    query = _tasks_query(view, request)
    result = view.result(query) if query else None
    page = result.value if result else None
    chips = _chips_by_node(view, page) if page and page.total <= len(page.task_list.tasks) else None
    history = view.result(_history_query(view)).value
    cpu_series = {}
    if history:
        cpu_series = {node.id: Series(history.times, node.cpu_cores, history.step_seconds) for node in history.nodes}
    parts = {
        f"node-card-{index}": _node_card(
            view, node, usage, cpu_series.get(node.id), None if chips is None else chips.get(node.id, [])
        )
        for index, node in enumerate(view.nodes.values())
    }
    unplaced = (chips or {}).get("", [])
    section = [
        h.div(".section")[h.h2["Nodes"], gauge_legend()],
        failure("Could not load the tasks.", result.error) if result else None,
        h.div(".node-cards")[
            [placeholder(name) for name in parts],
            h.section(".card.node.unplaced")[
                h.header[h.h3["Waiting for a node"]], _chip_list(unplaced, Request("services", show="problems").url)
            ]
            if unplaced
            else None,
        ],
    ]
    return section, parts


def _chips_by_node(view: ClusterView, page: TaskPage) -> Mapping[str, list[h.Node]]:
    # Assign colours by age, so that a service keeps its colour when others are added.
    by_age = sorted(view.services.values(), key=lambda row: row.service.created_at)
    colours = {row.service.id: index % _SERVICE_COLOURS for index, row in enumerate(by_age)}
    task_list = page.task_list
    tasks = [(task, status_in(view, page, task)) for task in task_list.tasks]
    chips: dict[str, list[h.Node]] = {}
    for task, status in sorted(tasks, key=lambda pair: not pair[1].is_problem):
        if status.is_problem or not task.state.is_terminal:
            chips.setdefault(task.node_id, []).append(_chip(task, status, task_list, colours.get(task.service_id, 0)))
    return chips


def _chip(task: Task, status: Status, task_list: TaskList, colour: int) -> h.Node:
    name = display_name(task, task_list)
    title = f"{name}: {status.label}" + (f", {status.detail}" if status.detail else "")
    label = name if task.slot else name.partition(".")[0]
    # Formatted directly, which is several times faster than htpy; there can be thousands.
    return Markup('<a class="chip status {} hue-{}" href="{}" title="{}" data-key="{}">{}</a>').format(
        status.tone, colour, task_url(task.id), title, task.id, label
    )


def _node_card(view: ClusterView, node: Node, usage: Usage, cpu: Series | None, chips: list[h.Node] | None) -> h.Node:
    tasks = view.tasks_of_node(node.id)
    status, gauges = node_status(node, tasks), node_gauges(node, tasks, usage)
    if node.status.state is NodeState.DOWN:
        body: h.Node = h.p(".outage")[f"Went down {age(node.status.changed_at, view.now)}"]
    else:
        body = h.div(".gauges")[
            h.span["CPU"],
            gauge_bar(gauges.cpu, gauges.missing_reason),
            sparkline(cpu, capacity=gauges.cpu.total, points=_SPARKLINE_POINTS) if cpu else h.span(".sparkline"),
            h.span["Memory"],
            gauge_bar(gauges.memory, gauges.missing_reason),
        ]
    if chips:
        footer = _chip_list(chips, node_url(node.id))
    else:
        footer = h.p(".chips.muted")["No tasks" if chips == [] else f"{plural(tasks.running, 'task')} running"]
    return h.section(class_=["card node", status.tone], data_row=True, data_key=node.id)[
        h.header[h.h3[h.a(href=node_url(node.id))[node_name(node)]], h.span(".muted")[node_role(node)], badge(status)],
        body,
        footer,
        shortcut("w", node_url(node.id, "why")),
    ]


def _chip_list(chips: Sequence[h.Node], more_url: str) -> h.Node:
    hidden = len(chips) - _CHIPS_PER_CARD
    more = h.a(".chip.more", href=more_url)[f"{hidden:,} more"] if hidden > 0 else None
    return h.div(".chips")[chips[:_CHIPS_PER_CARD], more]


def _cells(view: ClusterView, request: Request, usage: Usage) -> tuple[h.Node, dict[str, h.Node]]:
    nodes = page_of(list(view.nodes.values()), request, CELLS_PER_PAGE)
    statuses = [node_status(node, view.tasks_of_node(node.id)) for node in nodes]
    cells = [_cell(view, node, status, usage) for node, status in zip(nodes, statuses, strict=True)]
    parts: dict[str, h.Node] = {
        f"node-cells-{start}": Markup("".join(cells[start : start + _CELLS_PER_FRAGMENT]))
        for start in range(0, len(cells), _CELLS_PER_FRAGMENT)
    }
    abnormal_counts = Counter((status.tone, status.label) for status in statuses if status.tone != "ok")
    legend = h.div(".legend")[
        h.span(".scale")["CPU 0%", [h.i(class_=f"cell load-{level}") for level in range(_LOAD_LEVELS)], "100%"],
        h.span(".scale")[h.i(".cell"), "No sample"],
        [
            h.span(class_=f"status {tone}")[f"{number:,} {label.lower()}"]
            for (tone, label), number in sorted(abnormal_counts.items())
        ],
    ]
    grid = h.div(class_=["cells", {"dense": len(nodes) > 1000}])[[placeholder(name) for name in parts]]
    return card("Nodes", [grid, pager(request, len(view.nodes), CELLS_PER_PAGE)], aside=legend), parts


def _cell(view: ClusterView, node: Node, status: Status, usage: Usage) -> str:
    """Return a cell's HTML. Only cells with a problem are tab stops; the nodes page lists the others."""
    title = f"{node_name(node)}: {status.label}, {plural(view.tasks_of_node(node.id).running, 'task')}"
    kind = "" if status.tone == "ok" else f" status {status.tone}"
    sample, nano_cpus = usage.nodes.get(node.id), node.description.resources.nano_cpus
    if sample is not None and sample.HasField("usage") and nano_cpus > 0:
        ratio = sample.usage.cpu_cores * 1e9 / nano_cpus
        title += f", CPU {percent(ratio)}"
        kind = kind or f" load-{min(int(ratio * _LOAD_LEVELS), _LOAD_LEVELS - 1)}"
    focus = "" if status.is_problem else ' tabindex="-1"'
    return f'<a class="cell{kind}" href="{node_url(node.id)}" title="{escape(title)}"{focus}></a>'
