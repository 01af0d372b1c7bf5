"""The audit log: who changed what, and what was refused."""

from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.components import Column, Content
from pyswarm.cli.dashboard.pages.figures import clock_time
from pyswarm.cli.dashboard.pages.status import Status, Tone
from pyswarm.cli.dashboard.pages.urls import Request
from pyswarm.cli.dashboard.records import LIST_ENTRIES_MAX, AuditLog, AuditQuery, ClusterView, Query
from pyswarm.common.audit_record import OK, REFUSED, Record
from pyswarm.common.values.human import plural
from pyswarm.proto.model.users import UserRole

_COLUMNS: Final = (
    Column("Time", "time"),
    Column("User", "name"),
    Column("Action", "nowrap"),
    Column("Object"),
    Column("Result", "nowrap"),
    Column("Details", "wide muted"),
)
_OTHER_OBJECTS_SHOWN: Final = 3


def needs(view: ClusterView, _request: Request) -> list[Query[Any]]:
    return [AuditQuery()] if _may_read(view) else []


def content(view: ClusterView, request: Request) -> Content:
    if not _may_read(view):
        role = f"{view.viewer.name} has the role {view.viewer.role.name.lower()}."
        refusal = ui.card(None, ui.empty("Only admins can read the audit log", role))
        return Content("Audit log", {"heading": ui.heading("Audit log"), "list": refusal})
    tools = [ui.choices(request, {"": "All", REFUSED: "Refused"}), ui.text_filter(request, "Filter records")]
    body = ui.loaded(view.result(AuditQuery()), "the audit log", lambda log: _records(log, request, view.now))
    note = f"At most {LIST_ENTRIES_MAX:,} records of the last seven days. `{view.command} audit` shows older ones."
    sections = {
        "heading": ui.heading("Audit log", tools=tools),
        "list": [ui.card(None, body), h.p(".footnote")[ui.with_code(note)]],
    }
    return Content("Audit log", sections)


def _may_read(view: ClusterView) -> bool:
    return view.viewer.role is UserRole.ADMIN


def _records(log: AuditLog, request: Request, now: float) -> h.Node:
    warnings = [ui.failure("Records may be missing.", warning) for warning in log.warnings]
    records = [record for record in log.records if _is_selected(record, request)]
    if not records:
        empty_state = ui.empty("No records", "Changes and refused requests appear here as they happen.")
        return [warnings, ui.no_matches(request, "records") if log.records else empty_state]
    rows = [_row(record, now) for record in ui.page_of(records, request)]
    return [warnings, ui.table(_COLUMNS, rows, "log"), ui.pager(request, len(records))]


def _is_selected(record: Record, request: Request) -> bool:
    if request.show == REFUSED and record.result != REFUSED:
        return False
    others = (operation.object for operation in record.also)
    return ui.matches(request.query, record.user, record.source, record.action, record.object, record.reason, *others)


def _row(record: Record, now: float) -> h.Node:
    tone: Tone = "done" if record.result == OK else "bad" if record.result == REFUSED else "warn"
    others = [f"{op.action} {op.object}" for op in record.also[:_OTHER_OBJECTS_SHOWN]]
    if hidden := len(record.also) - len(others) + record.omitted:
        others.append(f"and {hidden:,} more")
    repeats = plural(record.count, "more time") if record.count else ""
    details = [record.reason, ", ".join(record.fields), ", ".join(others), repeats]
    cells: list[h.Node] = [
        clock_time(record.time.timestamp(), now),
        [record.user or "anonymous", " ", h.span(".muted")[record.source]],
        record.action,
        record.object,
        ui.badge(Status(tone, "OK" if record.result == OK else record.result.capitalize())),
        " · ".join(filter(None, details)),
    ]
    return ui.table_row(_COLUMNS, f"{record.manager}:{record.index}:{record.number}", cells)
