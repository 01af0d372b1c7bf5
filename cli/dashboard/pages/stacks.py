"""The list of stacks, each with the health of its services and its newest release."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.components import Column, Content
from pyswarm.cli.dashboard.pages.figures import age
from pyswarm.cli.dashboard.pages.status import release_status, stack_status
from pyswarm.cli.dashboard.pages.urls import Request, stack_url
from pyswarm.cli.dashboard.records import ClusterView, Query, StacksQuery
from pyswarm.cli.records import ServiceRow
from pyswarm.common.rules.releases import StackHistory
from pyswarm.common.values.human import natural_key

_PAGE_STACKS: Final = 50
"""Each stack's history takes a call."""
_COLUMNS: Final = (
    Column("Stack", "name"),
    Column("Status", "state"),
    Column("Services", "number"),
    Column("Newest release", "state"),
    Column("Submitted", "labeled"),
)


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    names = ui.page_of(list(_selected_stacks(view, request)), request, _PAGE_STACKS)
    return [StacksQuery(tuple(names))] if names else []


def content(view: ClusterView, request: Request) -> Content:
    stacks = _selected_stacks(view, request)
    if names := ui.page_of(list(stacks), request, _PAGE_STACKS):
        result = view.result(StacksQuery(tuple(names)))
        rows = [_row(view, name, stacks[name], (result.value or {}).get(name)) for name in names]
        body: h.Node = [
            ui.failure("Could not load the releases.", result.error),
            ui.table(_COLUMNS, rows),
            ui.pager(request, len(stacks), _PAGE_STACKS),
        ]
    elif request.query:
        body = ui.no_matches(request, "stacks")
    else:
        body = ui.empty("No stacks yet", ["Deploy a Compose project: ", h.code[f"{view.command} up"]])
    heading = ui.heading("Stacks", h.span(".count")[f"{len(stacks):,}"], tools=ui.text_filter(request, "Filter stacks"))
    return Content("Stacks", {"heading": heading, "list": ui.card(None, body)})


def _selected_stacks(view: ClusterView, request: Request) -> Mapping[str, Sequence[ServiceRow]]:
    stacks: defaultdict[str, list[ServiceRow]] = defaultdict(list)
    for row in view.services.values():
        if row.service.stack:
            stacks[row.service.stack].append(row)
    return {
        name: stacks[name]
        for name in sorted(stacks, key=natural_key)
        if not request.query or ui.matches(request.query, name, stack_status(view, stacks[name]).label)
    }


def _row(view: ClusterView, name: str, rows: Sequence[ServiceRow], history: StackHistory | None) -> h.Node:
    status = stack_status(view, rows)
    lock = history.lock if history else None
    release: h.Node = None
    submitted = ""
    if history is not None and history.releases:
        newest = history.releases[-1]
        release = [f"{newest.number} · ", ui.badge(release_status(newest))]
        submitted = " by ".join(
            filter(None, (age(newest.submitted_at, view.now) if newest.submitted_at else "", newest.user))
        )
    elif history is not None:
        release = h.span(".muted")["none"]
    cells: list[h.Node] = [
        [
            h.a(href=stack_url(name))[name],
            [" ", h.span(".tag", title=lock.reason)["locked"]] if lock else None,
            ui.shortcut("l", stack_url(name, "logs")),
        ],
        [ui.badge(status), h.div(".detail")[status.detail] if status.detail else None],
        f"{len(rows):,}",
        release,
        submitted,
    ]
    return ui.table_row(_COLUMNS, name, cells)
