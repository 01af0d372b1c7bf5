"""The card with a stack's releases, which the list of services shows when it is limited to that stack (pure)."""

from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.actions import stack_rollback
from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.components import Column
from pyswarm.cli.dashboard.records import ClusterView, Query, ReleasesQuery
from pyswarm.cli.view.services.releases import release_row
from pyswarm.common.rules.releases import describe_hand_changes, describe_lock
from pyswarm.proto.model.releases import ReleaseStatus

_FIELDS: Final = ("Release", "Action", "User", "Submitted", "Commit", "Status", "Details")
_COLUMNS: Final = (*(Column(field, "labeled") for field in _FIELDS), Column("Actions"))


def needs(stack: str) -> list[Query[Any]]:
    return [ReleasesQuery(stack)] if stack else []


def releases_card(view: ClusterView, stack: str) -> h.Node:
    history = view.result(ReleasesQuery(stack)).value if stack else None
    if history is None or not history.releases:
        return None
    rows = [_row(view, stack, status, is_current=status.number == history.current) for status in history.releases]
    notes = list(describe_hand_changes(history.changed_services))
    if history.lock is not None:
        notes.append(describe_lock(stack, history.lock))
    return ui.card("Releases", ui.table(_COLUMNS, reversed(rows)), aside="; ".join(notes))


def _row(view: ClusterView, stack: str, status: ReleaseStatus, *, is_current: bool) -> h.Node:
    row = release_row(status, is_current=is_current, now=view.now)
    actions = [stack_rollback(view, stack, status.number)] if status.has_worked and not is_current else []
    cells = [*(str(row[field]) for field in _FIELDS), ui.action_buttons(actions)]
    return ui.table_row(_COLUMNS, f"release-{status.number}", cells)
