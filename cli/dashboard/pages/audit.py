"""The audit log: who changed what, and what was refused."""

from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.components import Column, Content
from pyswarm.cli.dashboard.pages.figures import clock_text, clock_time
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
    Column("Object", "long"),
    Column("Result", "nowrap"),
    Column("Details", "wide muted"),
)
_OTHER_OBJECTS_SHOWN: Final = 3


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    return [_query(request)] if _may_read(view) else []


def content(view: ClusterView, request: Request) -> Content:
    if not _may_read(view):
        role = f"{view.viewer.name} has the role {view.viewer.role.name.lower()}."
        refusal = ui.card(None, ui.empty("Only admins can read the audit log", role))
        return Content("Audit log", {"heading": ui.heading("Audit log"), "list": refusal})
    tools = [ui.choices(request, {"": "All", REFUSED: "Refused"}), ui.text_filter(request, "Filter records")]
    body = ui.loaded(view.result(_query(request)), "the audit log", lambda log: _records(log, request, view.now))
    scope = "matches in the whole log" if _query(request).is_search else "records of the last seven days"
    note = f"At most the newest {LIST_ENTRIES_MAX:,} {scope}. `{view.command} audit` prints all records."
    sections = {
        "heading": ui.heading("Audit log", tools=tools),
        "list": [ui.card(None, body), h.p(".footnote")[ui.with_code(note)]],
    }
    return Content("Audit log", sections)


def is_selected(record: Record, query: AuditQuery, now: float) -> bool:
    """The text is looked for in all that the record's row shows, and in the objects that the row leaves out."""
    if query.only_refused and record.result != REFUSED:
        return False
    if not query.text:
        return True
    cells = (clock_text(record.time.timestamp(), now), _user(record), record.source, record.action, record.object)
    others = (f"{operation.action} {operation.object}" for operation in record.also)
    return ui.matches(query.text, *cells, record.result, _details(record), *others)


def _query(request: Request) -> AuditQuery:
    return AuditQuery(request.query.strip(), only_refused=request.show == REFUSED)


def _may_read(view: ClusterView) -> bool:
    return view.viewer.role is UserRole.ADMIN


def _records(log: AuditLog, request: Request, now: float) -> h.Node:
    warnings = [ui.failure("Records may be missing.", warning) for warning in log.warnings]
    if not log.records:
        empty_state = ui.empty("No records", "Changes and refused requests appear here as they happen.")
        return [warnings, ui.no_matches(request, "records") if _query(request).is_search else empty_state]
    rows = [_row(record, now) for record in ui.page_of(log.records, request)]
    return [warnings, ui.table(_COLUMNS, rows, "log"), ui.pager(request, len(log.records))]


def _row(record: Record, now: float) -> h.Node:
    tone: Tone = "done" if record.result == OK else "bad" if record.result == REFUSED else "warn"
    cells: list[h.Node] = [
        clock_time(record.time.timestamp(), now),
        [_user(record), " ", h.span(".muted")[record.source]],
        record.action,
        record.object,
        ui.badge(Status(tone, "OK" if record.result == OK else record.result.capitalize())),
        _details(record),
    ]
    return ui.table_row(_COLUMNS, f"{record.manager}:{record.index}:{record.number}", cells)


def _user(record: Record) -> str:
    return record.user or "anonymous"


def _details(record: Record) -> str:
    others = [f"{op.action} {op.object}" for op in record.also[:_OTHER_OBJECTS_SHOWN]]
    if hidden := len(record.also) - len(others) + record.omitted:
        others.append(f"and {hidden:,} more")
    repeats = plural(record.count, "more time") if record.count else ""
    return " · ".join(filter(None, (record.reason, ", ".join(record.fields), ", ".join(others), repeats)))
