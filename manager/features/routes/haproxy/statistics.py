"""What the proxy logs and counts about requests, and how to read both (pure).

HAProxy counts in a stick table with an entry for each route. The entry's array of general purpose counters holds the
buckets of a latency histogram, and then the numbers of 4xx and 5xx responses.
HAProxy 2.6 can only increment these, so the histogram has no sum. HAProxy's own statistics are for each backend, which
routes share, and parsing an access log would cost Python time for each request.
"""

import json
import re
from typing import Final, NamedTuple

from pyswarm.manager.features.routes.haproxy.files import RUN_DIRECTORY
from pyswarm.manager.features.routes.haproxy.maps import Action, Section
from pyswarm.proto.model.route_traffic import LATENCY_BOUNDS_MILLISECONDS, RequestCounts, RouteTraffic
from pyswarm.proto.model.routes import ProxySpec

COMMAND_PORT: Final = 8405
"""HAProxy's command line, on the loopback address of its container."""

INFO_COMMAND: Final = b"show cli sockets\n"
TRAFFIC_COMMAND: Final = b"show cli sockets; show peers; show table traffic\n"
"""The peers come first: the table is complete if they show that the wait for it has ended."""

MAINTENANCE_VARIABLE: Final = "txn.is_maintenance"
"""Marks a response with a maintenance page, whose status 503 does not count as an error."""

_BUCKETS: Final = len(LATENCY_BOUNDS_MILLISECONDS) + 1
_CLIENT_ERRORS, _SERVER_ERRORS, _COUNTERS = _BUCKETS, _BUCKETS + 1, _BUCKETS + 2

_RESYNC_LOCAL_FINISHED: Final = 0x1
"""PEERS_F_RESYNC_LOCAL_FINISHED in HAProxy's source."""

_OUTCOME: Final = "status=%ST termination_state=%ts target=%[var(txn.target),field(3,/)]"

# The client chooses the host and the path. A quotation mark in either is escaped, so neither can imitate a field.
# The line of a request that HAProxy could not parse starts with a dash.
_LOG_LINE: Final = re.compile(
    r"(?:request(?P<failed> failed)?|-): status=(?P<status>-?\d{1,3}) termination_state=(?P<state>\S+)"
    r" target=(?P<target>\S*)"
    r' host=(?P<host>(?:[^"\\]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*)'
    r'(?: route="(?P<route>[\w-]*)" client=(?P<client>\S+) duration_ms=(?P<duration>-?\d{1,12})'
    r' bytes=(?P<bytes>\d{1,20}) method="(?P<method>[^"]*)" path="(?P<path>[^"]*)"?)?'
)


class LoggedRequest(NamedTuple):
    """The fields from `route_id` on are known only with the access log. `status` is -1 if no response was sent."""

    has_failed: bool
    status: int
    termination_state: str
    target: str
    host: str
    route_id: str | None = None
    client: str = ""
    method: str = ""
    path: str = ""
    duration_milliseconds: int | None = None
    response_bytes: int | None = None


def frontend_log_lines(spec: ProxySpec) -> list[str]:
    """Return the lines that follow the lookup of `txn.route` in both frontends."""
    return [*_log_format(spec), *_counting_rules()]


def with_failure_marks(spec: ProxySpec, section: Section, access_rules: list[str]) -> list[str]:
    """Mark the requests that get no valid response from their service. Without the access log, only they are logged.

    The mark is set after `access_rules` have admitted a request, and cleared before they can replace its response.
    """
    if section.action is not Action.FORWARD:
        return access_rules
    if spec.has_access_log:
        mark, clear = "set-var(txn.outcome) 'str(request failed)'", "unset-var(txn.outcome)"
    else:
        mark, clear = "set-log-level err", "set-log-level silent"
    return [f"http-response {clear}", *access_rules, f"http-request {mark}"]


def statistics_sections() -> list[str]:
    """At a reload, the old process passes the table to the new one through the local peer.

    It does so only if its own resynchronization has ended. Before 3.0, HAProxy waits 5 s for remote peers even if it
    has none, after another 5 s for an old process that sends nothing. No setting shortens that, and reloads are not
    delayed for it, because they may protect a route.
    """
    return [
        f"""\
global
    stats socket ipv4@127.0.0.1:{COMMAND_PORT} level operator
    localpeer local

peers reloads
    peer local unix@{RUN_DIRECTORY}/peer

backend traffic
    stick-table type string len 16 size 20k expire 1d peers reloads store gpc({_COUNTERS}),gpc_rate({_COUNTERS},1m)
"""
    ]


def parse_generation(response: bytes) -> str:
    """Return the generation of the loaded files, which is the name of a socket, or ""."""
    match = re.search(rb"/([0-9a-f]+)\.sock ", response)
    return match[1].decode() if match else ""


def parse_resync_flags(response: bytes) -> int | None:
    """Return the flags in the response to `show peers`, or None if the loaded files define no peers."""
    match = re.search(rb" id=reloads .*?flags=(0x[0-9a-f]+)", response)
    return int(match[1], 16) if match else None


def has_just_started(response: bytes) -> bool:
    """Return whether the process still waits for its predecessor's table. It gives up after 5 s."""
    flags = parse_resync_flags(response)
    return flags is not None and not flags & _RESYNC_LOCAL_FINISHED


def parse_traffic(response: bytes, task_id: str) -> dict[str, RouteTraffic] | None:
    """Return the counters in the response to `TRAFFIC_COMMAND`, by route id.

    Return None while a reload may still restore them: Prometheus would take a transient 0 for a reset, and then count
    all earlier requests again.
    """
    if has_just_started(response):
        return None
    traffic = {}
    for key, fields in re.findall(rb" key=(\w+) (.*)", response):
        totals, rates = re.findall(rb"gpc\d+=(\d{1,10})", fields), re.findall(rb"_rate\(\d+\)=(\d{1,10})", fields)
        if len(totals) == len(rates) == _COUNTERS:
            traffic[key.decode()] = RouteTraffic(task_id, _request_counts(totals), _request_counts(rates))
    return traffic


def parse_log_line(line: str) -> LoggedRequest | None:
    """Return None for HAProxy's other messages."""
    if (match := _LOG_LINE.fullmatch(line)) is None:
        return None
    host = json.loads(f'"{match["host"]}"', strict=False)
    request = LoggedRequest(bool(match["failed"]), int(match["status"]), match["state"], match["target"], host)
    if match["route"] is None:
        return request
    return request._replace(
        route_id=match["route"],
        client=match["client"],
        method=match["method"],
        # HAProxy writes unprintable bytes, quotation marks and # itself as #XX.
        path=match["path"].replace("#", "%"),
        duration_milliseconds=int(match["duration"]),
        response_bytes=int(match["bytes"]),
    )


def _log_format(spec: ProxySpec) -> list[str]:
    """Scripts parse the line of a failed request, so the access log only appends to it.

    %HPO is the path without the query, and without the user and password of an absolute URL.
    """
    if not spec.has_access_log:
        return [
            "log stderr format raw daemon err",
            f"log-format 'request failed: {_OUTCOME} host=%[var(txn.host),json(ascii)]'",
        ]
    return [
        # Standard error passes through a slow shell loop (container.py). Longer lines would not be written atomically.
        "log stdout len 4000 format raw daemon info",
        "option dontlognull",
        f"log-format '%[var(txn.outcome,request)]: {_OUTCOME} host=%[var(txn.host),bytes(0,255),json(ascii)]"
        """ route="%[var(txn.route)]" client=%ci duration_ms=%Ta bytes=%B method=%{+Q}HM path=%{+Q}HPO'""",
    ]


def _counting_rules() -> list[str]:
    """Count after the response's headers, so that the proxy's own responses count too.

    There, HAProxy 2.6 can increment a counter only as the side effect of a condition. A condition stops at its first
    true alternative, so a fast response evaluates only one. The rules' actions do not matter.
    """
    bounds = LATENCY_BOUNDS_MILLISECONDS
    # The conditions have names, because a line is limited to 64 words.
    buckets = [*(f"within_{bound} count_{index}" for index, bound in enumerate(bounds)), f"count_{len(bounds)}"]
    is_no_error = f"{{ status lt 400 }} || {{ var({MAINTENANCE_VARIABLE}) -m found }}"
    errors = f"{is_no_error} || {{ status lt 500 }} count_{_CLIENT_ERRORS} || count_{_SERVER_ERRORS}"
    return [
        *(f"acl within_{bound} date(0,ms),sub(txn.started_at) -m int le {bound}" for bound in bounds),
        *(f"acl count_{index} sc_inc_gpc({index},2) -m found" for index in range(_COUNTERS)),
        "http-request track-sc2 var(txn.route) table traffic",
        "http-request set-var(txn.started_at) date(0,ms)",
        f"http-after-response unset-var(txn.started_at) unless {' || '.join(buckets)}",
        f"http-after-response unset-var(txn.started_at) unless {errors}",
    ]


def _request_counts(values: list[bytes]) -> RequestCounts:
    counts = tuple(map(int, values))
    return RequestCounts(counts[:_BUCKETS], counts[_CLIENT_ERRORS], counts[_SERVER_ERRORS])
