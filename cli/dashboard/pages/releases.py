"""A stack's releases: its history with what each release has changed, and the progress of unfinished ones."""

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.actions import abort_action, data_rollbacks, stack_rollback
from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.changes import in_words
from pyswarm.cli.dashboard.pages.charts import meter
from pyswarm.cli.dashboard.pages.components import Column
from pyswarm.cli.dashboard.pages.figures import age, clock_time
from pyswarm.cli.dashboard.pages.status import Status, release_status
from pyswarm.cli.dashboard.pages.urls import service_url
from pyswarm.cli.dashboard.records import PAGE_ROWS, ChangesQuery, ClusterView, ProgressQuery, Query
from pyswarm.cli.view.services.releases import ObjectDiff, release_row
from pyswarm.common.rules.convergence.model import Convergence, ServiceProgress
from pyswarm.common.rules.releases import StackHistory, describe_failure
from pyswarm.proto.model.releases import Phase, ReleaseStatus

_COLUMNS: Final = (
    Column("Release", "name"),
    Column("Status", "state"),
    Column("Submitted", "labeled"),
    Column("Changes", "wide"),
    Column("Actions", "number"),
)
_PROGRESS_COLUMNS: Final = (Column("Service", "name"), Column("Tasks", "state"), Column("Details", "wide muted"))
_CHANGES_SHOWN: Final = 5
_CHANGES_MAX: Final = 100
_REASONS_SHOWN: Final = 3


def history_needs(stack: str, history: StackHistory) -> list[Query[Any]]:
    return [query for status in history.releases if (query := _changes_query(stack, history, status))]


def progress_needs(stack: str, history: StackHistory) -> list[Query[Any]]:
    return [ProgressQuery(stack, status.number) for status in history.unfinished]


def history_table(view: ClusterView, stack: str, history: StackHistory) -> h.Node:
    if not history.releases:
        hint = f"Docker's client makes none. The next `{view.command} up` or `stack deploy` will be the first."
        return ui.empty("No releases", ui.with_code(hint))
    return ui.table(_COLUMNS, [_row(view, stack, history, each) for each in reversed(history.releases)], "releases")


def progress_cards(view: ClusterView, stack: str, history: StackHistory) -> h.Node:
    return [_progress_card(view, stack, status) for status in history.unfinished]


def _changes_query(stack: str, history: StackHistory, status: ReleaseStatus) -> ChangesQuery | None:
    """Compare a release with the one that it has followed: not with one that was undone, or that never began."""
    earlier = [
        each.number
        for each in history.releases
        if each.number < status.number and each.phase != Phase.UNDONE and (each.stage or each.has_worked)
    ]
    return ChangesQuery(stack, earlier[-1], status.number, status.submitted_at) if earlier else None


def _row(view: ClusterView, stack: str, history: StackHistory, status: ReleaseStatus) -> h.Node:
    is_current = status.number == history.current
    fields = release_row(status, is_current=is_current, now=view.now)
    remedy = status.failure.remedy if status.failure and status is history.releases[-1] else ""
    actions = [stack_rollback(view, stack, history, status.number)] if status.has_worked and not is_current else []
    actions += data_rollbacks(view, stack, history, status.number)
    cells: list[h.Node] = [
        [f"{status.number} ", h.span(".tag")["current"] if is_current else None, h.div(".muted")[status.action]],
        [
            ui.badge(release_status(status)),
            [h.div(".cause")[ui.with_code(text)] for text in (fields["Details"], remedy) if text],
        ],
        [
            clock_time(status.submitted_at, view.now) if status.submitted_at else None,
            h.div(".muted")[status.user, " " if status.commit else None, fields["Commit"] and h.code[fields["Commit"]]],
        ],
        _changes(view, status, _changes_query(stack, history, status)),
        h.div(".row-actions")[ui.action_buttons(actions)] if actions else None,
    ]
    return ui.table_row(_COLUMNS, f"release-{status.number}", cells)


def _changes(view: ClusterView, status: ReleaseStatus, query: ChangesQuery | None) -> h.Node:
    if query is None:
        return h.span(".muted")["The first release" if status.number == 1 else "No earlier release to compare it with"]
    result = view.result(query)
    if result.value is None:
        return h.span(".muted")[ui.sentence(result.error) if result.error else "…"]

    lines = _change_lines(query.stack, result.value)
    rest = lines[_CHANGES_SHOWN:]
    return [
        h.div(".muted")[f"Compared with release {query.old}:"] if query.old != query.new - 1 else None,
        ui.bounded_list(lines[:_CHANGES_SHOWN], _CHANGES_SHOWN) if lines else h.span(".muted")["No differences"],
        h.details[h.summary[f"{len(rest):,} more"], ui.bounded_list(rest, _CHANGES_MAX)] if rest else None,
    ]


def _change_lines(stack: str, objects: Sequence[ObjectDiff]) -> list[h.Node]:
    lines: list[h.Node] = []
    for each in objects:
        key = each.name.removeprefix(f"{stack}_")
        name = h.strong[key if each.kind == "service" else f"{each.kind} {key}"]
        lines += [[name, " ", text] for text in in_words(each.differences) or [each.action]]
    return lines


def _progress_card(view: ClusterView, stack: str, status: ReleaseStatus) -> h.Node:
    result = view.result(ProgressQuery(stack, status.number))
    services = result.value.services if result.value else ()
    unfinished_first = sorted(services, key=lambda each: each.outcome is Convergence.CONVERGED)
    note = f"It is waiting {status.note}." if status.phase == Phase.WAITING else ""
    body = [
        ui.failure("Could not load its progress.", result.error),
        ui.failure("It has failed.", describe_failure(status.failure)) if status.failure else None,
        h.p(".prose")[ui.with_code(note)] if note else None,
        ui.table(_PROGRESS_COLUMNS, map(_progress_row, unfinished_first[:PAGE_ROWS])) if services else None,
    ]
    aside = h.span(".tools")[
        f"{status.action} by {status.user}, {age(status.submitted_at, view.now)}",
        ui.action_buttons([] if status.phase == Phase.UNDOING else [abort_action(view, stack, status.number)]),
    ]
    title = [f"Release {status.number} · ", ui.badge(release_status(status))]
    return h.div(data_key=f"under-way-{status.number}")[ui.card(title, body, aside=aside, kind="under-way")]


def _progress_row(progress: ServiceProgress) -> h.Node:
    count = f"{progress.done:,} of {progress.desired:,} {progress.target_state}"
    if progress.outcome is Convergence.WORKING:
        bar = meter(progress.done / progress.desired if progress.desired else None, kind="update")
        state: h.Node = h.span(".progress")[bar, count]
    else:
        state = ui.badge(Status("done" if progress.outcome is Convergence.CONVERGED else "bad", count))
    reasons = Counter(reason for slot in progress.slots if (reason := slot.error or slot.wait))
    details = [*(reason for reason, _ in reasons.most_common(_REASONS_SHOWN)), progress.note]
    link = h.a(href=service_url(progress.name))[progress.name]
    cells = [link, state, ui.with_code(" · ".join(filter(None, details)))]
    return ui.table_row(_PROGRESS_COLUMNS, progress.name, cells)
