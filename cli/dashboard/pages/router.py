"""Choose the module that renders a request, and put its content below the navigation bar."""

from collections.abc import Mapping
from typing import Any, Final, Protocol

import htpy as h
from msgspec import Struct

from pyswarm.cli.dashboard.pages import (
    audit,
    events,
    node,
    nodes,
    overview,
    resources,
    routes,
    search,
    service,
    services,
    stack,
    stacks,
    task,
    volumes,
)
from pyswarm.cli.dashboard.pages.components import Content, not_found, placeholder
from pyswarm.cli.dashboard.pages.urls import PageName, Request
from pyswarm.cli.dashboard.records import ClusterView, Query, Viewer
from pyswarm.common.printable import escape_text


class Page(Struct, frozen=True):
    """`fragments` maps element ids to their inner HTML, parents first. Only those that change need to be sent."""

    title: str
    fragments: Mapping[str, str]


class _PageModule(Protocol):
    def needs(self, view: ClusterView, request: Request, /) -> list[Query[Any]]: ...

    def content(self, view: ClusterView, request: Request) -> Content: ...


_MODULES: Final[Mapping[PageName, _PageModule]] = {
    "overview": overview,
    "stacks": stacks,
    "stack": stack,
    "services": services,
    "service": service,
    "task": task,
    "routes": routes,
    "nodes": nodes,
    "node": node,
    "volumes": volumes,
    "resources": resources,
    "config": resources,
    "events": events,
    "audit": audit,
    "search": search,
}
_NAVIGATION: Final[tuple[tuple[PageName, ...], ...]] = (
    ("overview",),
    ("stacks", "stack"),
    ("services", "service", "task"),
    ("nodes", "node"),
    ("routes",),
    ("volumes",),
    ("resources", "config"),
    ("events",),
    ("audit",),
)
"""Each link's page, and the other pages on which it is highlighted."""


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    """Return the queries whose results the page shows. They may depend on results that the view already has."""
    module = _MODULES.get(request.page)
    return module.needs(view, request) if module else []


def render(view: ClusterView, request: Request) -> Page:
    module = _MODULES.get(request.page)
    content = module.content(view, request) if module else not_found("Page not found", "No page has this address.")
    app = [_navigation_bar(view, request), h.main[[placeholder(name) for name in content.sections]]]
    fragments: dict[str, h.Node] = {"app": app, **content.sections, **content.parts}
    # htpy escapes markup. Control characters and bidirectional overrides could still disguise a name.
    return Page(
        escape_text(f"{content.title} · {view.name}"),
        {name: escape_text(str.__str__(str(h.fragment[html]))) for name, html in fragments.items()},
    )


def _navigation_bar(view: ClusterView, request: Request) -> h.Node:
    links = [
        h.a(href=Request(pages[0]).url, aria_current="page" if request.page in pages else None)[pages[0].title()]
        for pages in _NAVIGATION
    ]
    return h.header(".bar")[
        h.a(".brand", href="/")[h.img(src="/static/icon.svg", alt="pyswarm", width=22, height=22), h.span[view.name]],
        h.nav(aria_label="Pages")[links],
        h.div(".search")[
            h.input(
                "#search",
                type="search",
                placeholder="Search",
                aria_label="Search services, tasks and nodes",
                autocomplete="off",
                spellcheck="false",
                data_param="q",
                data_path="/search",
                value=request.query if request.page == "search" else "",
            ),
            h.kbd(aria_hidden="true")["/"],
        ],
        h.span(".connection"),
        h.span(".viewer", title=f"{view.viewer.name} ({_role_label(view.viewer)})")[
            view.viewer.name, " ", h.span(".muted")[_role_label(view.viewer)]
        ],
        h.button(".help", type="button", data_help=True, aria_label="Keyboard shortcuts")["?"],
    ]


def _role_label(viewer: Viewer) -> str:
    role = viewer.role.name.lower() + (f" of {', '.join(viewer.stacks)}" if viewer.stacks else "")
    return f"{role}, read-only" if viewer.is_read_only else role
