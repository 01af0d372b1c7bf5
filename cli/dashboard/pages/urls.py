"""The dashboard's URL scheme: every view has a URL, and a `Request` is a parsed one."""

from typing import Final, Literal
from urllib.parse import parse_qsl, quote, unquote, urlencode

from msgspec import Struct

PageName = Literal[
    "overview",
    "stacks",
    "stack",
    "services",
    "service",
    "task",
    "routes",
    "nodes",
    "node",
    "volumes",
    "resources",
    "config",
    "events",
    "audit",
    "search",
    "unknown",
]

_LIST_PAGES: tuple[PageName, ...] = (
    "stacks",
    "services",
    "routes",
    "nodes",
    "volumes",
    "resources",
    "events",
    "audit",
    "search",
)
_LISTS: Final[dict[str, PageName]] = {"": "overview", **{page: page for page in _LIST_PAGES}}
_DETAILS: Final[dict[str, PageName]] = {
    "stacks": "stack",
    "services": "service",
    "tasks": "task",
    "nodes": "node",
    "configs": "config",
}
_PAGE_DIGITS_MAX: Final = 6


class Request(Struct, frozen=True):
    """`name` is a stack's or service's name, or another object's id. `show` is a list's filter, such as a state."""

    page: PageName = "overview"
    name: str = ""
    tab: str = ""
    stack: str = ""
    show: str = ""
    query: str = ""
    page_number: int = 1

    @property
    def url(self) -> str:
        segments = {page: segment for segment, page in (*_LISTS.items(), *_DETAILS.items())}
        path = "/" + segments.get(self.page, self.page)
        if self.name:
            path += "/" + quote(self.name, safe="", errors="replace")
        page_number = str(self.page_number) if self.page_number > 1 else ""
        parameters = {"tab": self.tab, "stack": self.stack, "show": self.show, "q": self.query, "page": page_number}
        query = urlencode({key: value for key, value in parameters.items() if value}, errors="replace")
        return f"{path}?{query}" if query else path


def parse_url(url: str) -> Request:
    """Parse a path with its query. A path that matches no page returns a request for the page "unknown"."""
    path, _, query = url.partition("?")
    first, _, name = path.strip("/").partition("/")
    page = (_DETAILS if name else _LISTS).get(first)
    if page is None:
        return Request("unknown")
    parameters = dict(parse_qsl(query))
    number = parameters.get("page", "")
    is_number = number.isascii() and number.isdigit() and len(number) <= _PAGE_DIGITS_MAX
    return Request(
        page,
        name=unquote(name),
        tab=parameters.get("tab", ""),
        stack=parameters.get("stack", ""),
        show=parameters.get("show", ""),
        query=parameters.get("q", ""),
        page_number=max(1, int(number)) if is_number else 1,
    )


def stack_url(name: str, tab: str = "") -> str:
    return Request("stack", name, tab).url


def service_url(name: str, tab: str = "") -> str:
    return Request("service", name, tab).url


def task_url(task_id: str, tab: str = "") -> str:
    return Request("task", task_id, tab).url


def node_url(node_id: str, tab: str = "") -> str:
    return Request("node", node_id, tab).url


def terminal_url(task_id: str) -> str:
    """The terminal is a page of its own, with a different Content Security Policy."""
    return f"/terminal/{quote(task_id, safe='')}"
