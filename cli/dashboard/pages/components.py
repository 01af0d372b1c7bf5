"""The building blocks that pages share: headings, cards, tables, tabs, filters, and empty, loading and error states."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, TypeVar

import htpy as h
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.dashboard.actions import Action
from pyswarm.cli.dashboard.pages.status import Status
from pyswarm.cli.dashboard.pages.urls import Request, service_url
from pyswarm.cli.dashboard.records import PAGE_ROWS, ClusterView, Result
from pyswarm.common.values.human import natural_key, plural
from pyswarm.proto.errors import Problem

T = TypeVar("T")

_SERVICES_SHOWN: Final = 5
_WARNINGS_MAX: Final = 10


class Content(Struct, frozen=True):
    """A page's sections from top to bottom, by element id. `parts` fill the placeholders inside sections."""

    title: str
    sections: Mapping[str, h.Node]
    parts: Mapping[str, h.Node] = {}


class Column(Struct, frozen=True):
    """`kind` is the CSS class of the column's cells. On a phone, "number" and "labeled" cells repeat the heading."""

    heading: str
    kind: str = ""


class Entry(Struct, frozen=True):
    """A row of a `listing`: an object's name, the texts of its other cells, and the services that use it."""

    key: str
    name: str
    cells: Sequence[str]
    services: Sequence[str]
    url: str = ""


def placeholder(fragment_id: str) -> h.Element:
    return h.div(id=fragment_id, data_fragment=True)


def heading(title: str, *extras: h.Node, trail: Sequence[tuple[str, str]] = (), tools: h.Node = None) -> h.Node:
    """Return a page's heading. `trail` has the text and URL of each breadcrumb."""
    return h.div(".heading")[
        h.nav(".trail", aria_label="Breadcrumb")[[h.a(href=url)[text] for text, url in trail]] if trail else None,
        h.div(".title")[h.h1[title], extras],
        h.div(".tools")[tools] if tools else None,
    ]


def card(title: h.Node, body: h.Node, *, aside: h.Node = None, kind: str = "") -> h.Node:
    header = h.header[h.h2[title], h.div(".aside")[aside] if aside else None] if title else None
    return h.section(class_=["card", kind])[header, body]


def badge(status: Status) -> h.Node:
    return h.span(class_=f"status {status.tone}")[status.label]


def facts(entries: Iterable[tuple[str, h.Node]], kind: str = "facts") -> h.Node:
    """Return a definition list of names and values, omitting entries without a value."""
    return h.dl(class_=kind)[[h.div[h.dt[name], h.dd[value]] for name, value in entries if value]]


def with_code(text: str) -> h.Node:
    """Return a message with its `quoted commands` formatted as code."""
    pieces = text.split("`")
    if len(pieces) % 2 == 0 or len(pieces) > 9:  # unbalanced, or more elements than a message needs
        return text
    return [h.code[piece] if index % 2 else piece for index, piece in enumerate(pieces)]


def no_sample(reason: str = "No recent sample") -> h.Node:
    return h.span(".missing", title=reason, role="img", aria_label=reason)["—"]


def action_buttons(actions: Iterable[Action]) -> list[h.Node]:
    return [h.button(action.attributes())[action.label] for action in actions]


def shortcut(key: str, url: str) -> h.Node:
    """Return the hidden link that a keyboard shortcut opens while the link's row has the focus."""
    return h.a(href=url, data_shortcut=key, hidden=True)


def tabs(request: Request, current: str, names: Sequence[str], *, is_first_default: bool = True) -> h.Node:
    """The default tab's link is the page's plain URL."""
    keys = {"logs": "l", "why": "w"}
    return h.nav(".tabs", aria_label="Details")[
        [
            h.a(
                href=Request(request.page, request.name, tab="" if index == 0 and is_first_default else name).url,
                aria_current="page" if name == current else None,
                data_shortcut=keys.get(name),
            )[name.title()]
            for index, name in enumerate(names)
        ]
    ]


def current_tab(request: Request, names: Sequence[str]) -> str:
    return request.tab if request.tab in names else names[0]


def choices(request: Request, options: Mapping[str, str]) -> h.Node:
    """Return a segmented control for `request.show`. `options` maps its values to their labels."""
    return h.nav(".choices", aria_label="Filter")[
        [
            h.a(
                href=replace(request, show=value, page_number=1).url,
                aria_current="true" if value == request.show else None,
            )[label]
            for value, label in options.items()
        ]
    ]


def text_filter(request: Request, label: str) -> h.Node:
    return h.input(
        "#filter",
        type="search",
        placeholder=label,
        aria_label=label,
        autocomplete="off",
        spellcheck="false",
        data_param="q",
        value=request.query,
    )


def matches(query: str, *texts: str) -> bool:
    """Return whether each word of the query occurs in one of the texts, ignoring case."""
    words = query.casefold().split()
    text = "\n".join(texts).casefold() if words else ""
    return all(word in text for word in words)


def stack_filter(view: ClusterView, request: Request) -> h.Node:
    stacks = {row.service.stack for row in view.services.values()} - {""}
    if not stacks and not request.stack:
        return None
    names = sorted({*sorted(stacks)[:PAGE_ROWS], request.stack})
    return h.select("#stack", data_param="stack", aria_label="Stack")[
        h.option(value="", selected=not request.stack)["All stacks"],
        [h.option(value=name, selected=name == request.stack)[name] for name in names if name],
    ]


def table(columns: Sequence[Column], rows: Iterable[h.Node], kind: str = "") -> h.Node:
    headings = [h.th(class_=column.kind or None, scope="col")[column.heading] for column in columns]
    return h.table(class_=kind or None)[h.thead[h.tr[headings]], h.tbody[list(rows)]]


def table_row(columns: Sequence[Column], key: str, cells: Sequence[h.Node], kind: str = "") -> h.Node:
    return h.tr(class_=kind or None, data_row=True, data_key=key)[
        [
            h.td(class_=column.kind or None, data_label=column.heading)[cell]
            for column, cell in zip(columns, cells, strict=True)
        ]
    ]


def listing(request: Request, noun: str, columns: Sequence[Column], entries: Iterable[Entry]) -> h.Node:
    """Return the requested page of the entries that match the text filter, sorted by name."""
    matching = [item for item in entries if matches(request.query, item.name, *item.cells, *item.services)]
    if not matching:
        return no_matches(request, noun) if request.query else empty(f"No {noun}")
    matching.sort(key=lambda item: natural_key(item.name))
    rows = []
    for entry in page_of(matching, request):
        name = h.a(href=entry.url)[entry.name] if entry.url else entry.name
        rows.append(table_row(columns, entry.key, [name, *entry.cells, service_links(entry.services)]))
    return [table(columns, rows), pager(request, len(matching))]


def service_links(names: Sequence[str]) -> h.Node:
    links = [h.a(href=service_url(name))[name] for name in names[:_SERVICES_SHOWN]]
    note = f"+{len(names) - len(links):,}" if len(names) > len(links) else "" if names else "none"
    return h.span(".ports")[links, h.span(".muted")[note] if note else None]


def page_of(items: Sequence[T], request: Request, size: int = PAGE_ROWS) -> Sequence[T]:
    """Return the items of the requested page, or of the last one if the list has become shorter."""
    start = (min(request.page_number, _page_count(len(items), size)) - 1) * size
    return items[start : start + size]


def pager(request: Request, total: int, size: int = PAGE_ROWS) -> h.Node:
    last = _page_count(total, size)
    if last == 1:
        return None
    number = min(request.page_number, last)

    def link(label: str, target: int) -> h.Node:
        if not 1 <= target <= last:
            return h.span(".button", aria_disabled="true")[label]
        return h.a(".button", href=replace(request, page_number=target).url)[label]

    return h.nav(".pager", aria_label="Pages of this list")[
        h.span(".muted")[f"{(number - 1) * size + 1:,} to {min(number * size, total):,} of {total:,}"],
        link("Previous", number - 1),
        link("Next", number + 1),
    ]


def _page_count(total: int, size: int) -> int:
    return max(1, -(-total // size))


def loaded(result: Result[T], subject: str, show: Callable[[T], h.Node]) -> h.Node:
    """Return a query's value as `show` renders it, or its loading or error state."""
    if result.value is not None:
        return [failure(f"Could not refresh {subject}.", result.error), show(result.value)]
    if result.error:
        return failure(f"Could not load {subject}.", result.error)
    return h.div(".loading", role="status", aria_label=f"Loading {subject}")[h.i, h.i, h.i]


def failure(summary: str, error: str) -> h.Node:
    if not error:
        return None
    return h.p(".notice.status.warn")[h.span[h.strong[summary], " ", with_code(sentence(error))]]


def warnings(problems: Sequence[Problem | str]) -> h.Node:
    """Return the warnings that a command prints below the same list."""
    texts = [sentence(str(problem)) for problem in problems[:_WARNINGS_MAX]]
    if len(problems) > len(texts):
        texts.append(f"And {plural(len(problems) - len(texts), 'more warning')}.")
    return [h.p(".notice.status.warn")[h.span[with_code(text)]] for text in texts]


def sentence(text: str) -> str:
    return text[:1].upper() + text[1:]


def bounded_list(items: Sequence[h.Node], limit: int) -> h.Node:
    more = h.li(".muted")[f"and {len(items) - limit:,} more"] if len(items) > limit else None
    return h.ul(".lines")[[h.li[item] for item in items[:limit]], more]


def empty(title: str, hint: h.Node = None) -> h.Node:
    return h.div(".empty")[h.strong[title], h.p[hint] if hint else None]


def no_matches(request: Request, noun: str) -> h.Node:
    return empty(f"No {noun} match", h.a(href=Request(request.page, request.name, request.tab).url)["Clear filters"])


def not_found(title: str, explanation: str) -> Content:
    body = h.div(".empty")[h.h1[title], h.p[explanation], h.a(".button", href="/")["Go to the overview"]]
    return Content(title, {"not-found": card(None, body)})
