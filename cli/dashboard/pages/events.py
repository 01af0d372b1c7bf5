"""The live list of cluster events, shown as a page and as a tab on the service and node pages."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.components import Column, Content
from pyswarm.cli.dashboard.pages.figures import clock_text, clock_time
from pyswarm.cli.dashboard.pages.status import Status, Tone
from pyswarm.cli.dashboard.pages.urls import Request, node_url, service_url, stack_url, task_url
from pyswarm.cli.dashboard.records import LIST_ENTRIES_MAX, ClusterView, EventsQuery, Query
from pyswarm.cli.view.services.proxy_objects import is_proxy_event, is_routine_proxy_event
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.v1.control_pb2 import ClusterEvent

_KINDS: Final = {"": "All", "service": "Services", "task": "Tasks", "node": "Nodes", "stack": "Stacks"}
_COLUMNS: Final = (
    Column("Time", "time"),
    Column("Object", "name"),
    Column("Event", "nowrap"),
    Column("Details", "wide muted"),
)
_ACTIONS: Final = {"create": "Created", "update": "Updated", "remove": "Removed"}
_HEADLINES: Final = {"state": "", "updatestate": "Update ", "runstate": "Run ", "availability": "Set to "}
"""The attributes whose new value is an event's title, by priority, each with the title's prefix."""
_TONES: Final[Mapping[str, Tone]] = {
    **dict.fromkeys(("failed", "rejected", "down"), "bad"),
    **dict.fromkeys(("paused", "rollback-paused", "rollback-started", "unknown", "disconnected", "orphaned"), "warn"),
    **dict.fromkeys(("complete", "completed", "rollback-completed"), "done"),
    **dict.fromkeys(("shutdown", "drain", "pause"), "idle"),
    "running": "ok",
}


def needs(_view: ClusterView, request: Request) -> list[Query[Any]]:
    return [_query(request)]


def content(view: ClusterView, request: Request) -> Content:
    tools = [ui.choices(request, {**_KINDS, "proxy": "Proxy"}), ui.text_filter(request, "Filter events")]
    sections = {"heading": ui.heading("Events", tools=tools), "list": event_list(view, request, _query(request))}
    return Content("Events", sections)


def event_list(view: ClusterView, request: Request, query: EventsQuery) -> h.Node:
    def render(events: Sequence[ClusterEvent]) -> h.Node:
        events = [event for event in events if _is_listed(event, request)]
        if not events and query.text:
            return ui.no_matches(request, "events")
        if not events:
            return ui.empty("No recent events", "New events appear here as they happen.")
        rows = [_row(view, event) for event in ui.page_of(events, request)]
        return [ui.table(_COLUMNS, rows, "log"), ui.pager(request, len(events))]

    result = view.result(query)
    is_truncated = len(result.value or ()) >= LIST_ENTRIES_MAX
    note = ui.with_code(f"These are the newest {LIST_ENTRIES_MAX:,}. `{view.command} events --since 1h` may show more.")
    hidden_count = 0 if request.show == "proxy" else sum(not _is_listed(each, request) for each in result.value or ())
    link = h.a(href=Request("events", show="proxy").url)["Show them"]
    return [
        ui.card(None, ui.loaded(result, "the events", render)),
        h.p(".footnote")[f"Hidden: {hidden_count:,} of the proxy's routine events. ", link] if hidden_count else None,
        h.p(".footnote")[note] if is_truncated else None,
    ]


def event_matches(text: str, event: ClusterEvent, now: float) -> bool:
    """The text is looked for in all that the event's row shows, and in its other attributes."""
    if not text:
        return True
    status, headline_key = _headline(event)
    shown = (clock_text(event.at, now), event.type, event.id, status.label, _details(event, headline_key))
    return ui.matches(text, *shown, *event.attributes.values())


def _is_listed(event: ClusterEvent, request: Request) -> bool:
    """The tabs of a service or a node hide nothing, and neither does a search."""
    if request.page != "events":
        return True
    if request.show == "proxy":
        return is_proxy_event(event.type, event.id, event.attributes)
    return bool(request.query) or not is_routine_proxy_event(event.type, event.id, event.attributes)


def _query(request: Request) -> EventsQuery:
    return EventsQuery(kind=request.show if request.show in _KINDS else "", text=request.query.strip())


def _row(view: ClusterView, event: ClusterEvent) -> h.Node:
    status, headline_key = _headline(event)
    cells = [clock_time(event.at, view.now), _object(view, event), ui.badge(status), _details(event, headline_key)]
    return ui.table_row(_COLUMNS, f"{event.index}:{event.id}:{status.label}", cells)


def _headline(event: ClusterEvent) -> tuple[Status, str]:
    """Return a short status for the event, and the name of the attribute that it is based on."""
    attributes = event.attributes
    if condition := attributes.get("condition.raised"):
        return Status("warn", condition), "condition.raised"
    if condition := attributes.get("condition.cleared"):
        return Status("done", f"{condition} cleared"), "condition.cleared"
    for key, prefix in _HEADLINES.items():
        if value := attributes.get(f"{key}.new"):
            tone = "ok" if event.type == "node" and value in ("ready", "active") else _TONES.get(value, "busy")
            is_self_explanatory = value.startswith(("rollback", "updating"))
            label = ("" if is_self_explanatory else prefix) + value.replace("-", " ")
            return Status(tone, label.capitalize()), key
    return Status("idle", _ACTIONS.get(event.action) or event.action.capitalize()), ""


def _object(view: ClusterView, event: ClusterEvent) -> h.Node:
    attributes = event.attributes
    name, url = attributes.get("name") or event.id, ""
    if event.type == "task":
        url = "" if event.action == "remove" else task_url(event.id)
        service, _, slot = name.rpartition(".")
        name = f"{service}.{attributes['node']}" if slot in view.nodes and "node" in attributes else name
    elif event.type == "service" and event.id in view.services:
        url = service_url(name)
    elif event.type == "stack" and event.action != "remove":
        url = stack_url(name)
    elif event.type == "node" and event.id in view.nodes:
        url = node_url(event.id)
    return [h.span(".kind")[event.type], h.a(href=url)[name] if url else name]


def _details(event: ClusterEvent, headline_key: str) -> str:
    attributes = dict(event.attributes)
    details = [f"on {attributes['node']}"] if "node" in attributes else []
    for key, value in sorted(attributes.items()):
        name = key.removesuffix(".new")
        is_implied = name in ("name", "service", "node", headline_key) or (key in ("state", "desired"))
        if is_implied or key.endswith(".old") or not value:
            continue
        old = attributes.get(f"{name}.old", "")
        if name == "image":
            old, value = without_digest(old), without_digest(value)
        is_sentence = name in ("error", "why", "message", "remedy")
        details.append(value if is_sentence else f"{name} {old} → {value}" if old else f"{name} {value}")
    return " · ".join(details)
