"""Tables of tasks, as the pages of services, nodes and tasks show them."""

from typing import Any, Final

import htpy as h
from msgspec.structs import replace

from pyswarm.cli.dashboard.actions import terminal_refusal, write_refusal
from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages import crashes
from pyswarm.cli.dashboard.pages.components import Column
from pyswarm.cli.dashboard.pages.figures import age
from pyswarm.cli.dashboard.pages.status import Status, task_status
from pyswarm.cli.dashboard.pages.urls import Request, node_url, task_url, terminal_url
from pyswarm.cli.dashboard.pages.usage import latest, usage_cells
from pyswarm.cli.dashboard.records import PAGE_ROWS, ClusterView, Query, TaskPage, TasksQuery, Usage, UsageQuery
from pyswarm.cli.records import TaskList
from pyswarm.cli.view.logs import task_name
from pyswarm.common.values.human import plural
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.states import NodeState, TaskState

_COLUMNS: Final = (
    Column("Task", "name"),
    Column("Status", "state"),
    Column("Since", "time"),
    Column("Node", "labeled"),
    Column("Image", "image"),
    Column("CPU cores", "number"),
    Column("Memory", "number"),
)


def tasks_query(request: Request, *, service_id: str = "", node_id: str = "") -> TasksQuery:
    offset = (request.page_number - 1) * PAGE_ROWS
    return TasksQuery(service_id=service_id, node_id=node_id, with_history=request.show == "history", offset=offset)


def needs(view: ClusterView, query: TasksQuery) -> list[Query[Any]]:
    return [query, _usage_query(query), *crashes.needs(statuses(view, query))]


def statuses(view: ClusterView, query: TasksQuery) -> list[Status]:
    page = view.result(query).value
    return [status_in(view, page, task) for task in page.task_list.tasks] if page else []


def status_in(view: ClusterView, page: TaskPage, task: Task) -> Status:
    return task_status(task, view.nodes.get(task.node_id), page.restarts.get(task.id))


def task_list(view: ClusterView, request: Request, query: TasksQuery) -> h.Node:
    result = view.result(query)
    usage = latest(view.result(_usage_query(query)))

    def render(page: TaskPage) -> h.Node:
        if page.task_list.tasks:
            return [task_table(view, page, usage), ui.pager(request, page.total)]
        if page.total:
            first_page = h.a(href=replace(request, page_number=1).url)["Go to the first page"]
            return ui.empty("No tasks on this page", first_page)
        return ui.empty("No tasks")

    title = plural(result.value.total, "task") if result.value else "Tasks"
    options = ui.choices(request, {"": "Current", "history": "With history"})
    return ui.card(title, ui.loaded(result, "the tasks", render), aside=options)


def task_table(view: ClusterView, page: TaskPage, usage: Usage) -> h.Node:
    return ui.table(_COLUMNS, [_row(view, task, page, usage) for task in page.task_list.tasks])


def display_name(task: Task, tasks: TaskList) -> str:
    """Return the task's name, with the hostname in place of the node's id for a global service."""
    name = task_name(task, tasks)
    return name if task.slot else f"{name.removesuffix(task.node_id)}{tasks.hostname(task.node_id)}"


def shell_refusal(view: ClusterView, task: Task) -> str:
    """Return why no shell can be opened in the task, or ""."""
    if task.state is not TaskState.RUNNING:
        return "The task is not running."
    status = task_status(task, view.nodes.get(task.node_id))
    return "The task's node is down." if status.tone == "bad" else terminal_refusal(view, task.service_id)


def _status_since(task: Task, node: Node | None) -> float:
    """A task's own status stands still while its node is down."""
    if node is not None and node.status.state is NodeState.DOWN and not task.state.is_terminal:
        return node.status.changed_at
    return task.status.timestamp or task.created_at


def _usage_query(query: TasksQuery) -> UsageQuery:
    # Do not filter by task id: each new task would change the query, and the numbers would briefly disappear.
    services, nodes = ((id,) if id else () for id in (query.service_id, query.node_id))
    return UsageQuery(with_tasks=True, services=services, nodes=nodes)


def _row(view: ClusterView, task: Task, page: TaskPage, usage: Usage) -> h.Node:
    status, tasks = status_in(view, page, task), page.task_list
    keys = [ui.shortcut("l", task_url(task.id)), ui.shortcut("w", task_url(task.id, "why"))]
    # The terminal page reports any other refusal; checking here would need a query for each service.
    if task.state is TaskState.RUNNING and not write_refusal(view.viewer):
        keys.append(h.a(href=terminal_url(task.id), target="_blank", rel="noopener", data_shortcut="s", hidden=True))
    cells: list[h.Node] = [
        [h.a(href=task_url(task.id))[display_name(task, tasks)], keys],
        [ui.badge(status), crashes.details(view, status)],
        age(_status_since(task, view.nodes.get(task.node_id)), view.now),
        h.a(href=node_url(task.node_id))[tasks.hostname(task.node_id)] if task.node_id else None,
        without_digest(tasks.image(task)),
        *(usage_cells(usage.tasks.get(task.id)) if task.state is TaskState.RUNNING else [None, None]),
    ]
    return ui.table_row(_COLUMNS, task.id, cells, "" if task.is_wanted else "past")
