"""The maintenance pages (pure). Each is a file that HAProxy sends as it is, so no page can be read as a rule."""

from collections.abc import Mapping
from typing import Final

from pyswarm.manager.features.routes.haproxy.files import FILES_DIRECTORY
from pyswarm.manager.features.routes.haproxy.maps import Entry, Section
from pyswarm.manager.features.routes.haproxy.statistics import MAINTENANCE_VARIABLE

_RETRY_AFTER_SECONDS: Final = 300


def page_files(entries: Mapping[str, Mapping[str, Entry]]) -> dict[str, str]:
    paged = (entry for by_key in entries.values() for entry in by_key.values() if entry.section.page_number)
    return dict(sorted({(_file_name(entry.section), entry.backend.page) for entry in paged}))


def page_rules(section: Section) -> list[str]:
    """These follow the route's own response headers, which could let a cache keep the page."""
    return [
        f"http-request set-var({MAINTENANCE_VARIABLE}) bool(1)",
        'http-request return status 503 content-type "text/html; charset=utf-8"'
        f" file {FILES_DIRECTORY}/{_file_name(section)} hdr retry-after {_RETRY_AFTER_SECONDS}",
        "http-after-response set-header cache-control no-store",
    ]


def _file_name(section: Section) -> str:
    return f"maintenance-{section.page_number}.html"
