"""The dashboard that `pyswarm metrics --grafana` prints, in Grafana's classic JSON model (pure)."""

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from pyswarm.cli.metrics.catalog import PREFIX

_GRID_COLUMNS: Final = 24
_DATA_SOURCE: Final = {"type": "prometheus", "uid": "${datasource}"}
_NODE, _SERVICE, _ROUTE = "{{node}}", "{{service}}", "{{host}}{{path}}"


class Panel(NamedTuple):
    title: str
    unit: str
    queries: Mapping[str, str]
    """Queries by their legend."""


class Stat(NamedTuple):
    """One current number."""

    title: str
    query: str
    colors: tuple[str, str] = ("text", "text")
    """The colors for 0, and for 1 or more."""
    unit: str = "none"


def _select(name: str, *matchers: str) -> str:
    stack = ['stack=~"$stack"'] if name.startswith("service_") else []
    return PREFIX + name + "{" + ", ".join(['instance="$instance"', *stack, *matchers]) + "}"


def _rate(name: str, *matchers: str) -> str:
    return f"rate({_select(name, *matchers)}[$__rate_interval])"


def _p99(name: str) -> str:
    return f"histogram_quantile(0.99, {_rate(name + '_bucket')})"


def _top(expression: str) -> str:
    """Limit a query to its top 15 series, because a chart with thousands of lines would be slow and unreadable."""
    return f"topk(15, {expression})"


def _ratio_of_total(name: str, kind: str) -> str:
    part, total = _select(name, f'kind="{kind}"'), _select(name, 'kind="total"')
    return _top(f"{part} / ignoring (kind) {total}")


def _by_route(name: str, *matchers: str) -> str:
    return f"sum by (host, path, le) ({_rate(name, *matchers)})"


_BAD, _GOOD = ("green", "red"), ("red", "green")
_MISSING: Final = f"clamp_min({_select('service_replicas_desired')} - {_select('service_replicas_running')}, 0)"

_STATS: Final = (
    Stat("Metrics complete", _select("up"), _GOOD, "bool_yes_no"),
    Stat("Leader", f"max({_select('manager_has_leader')})", _GOOD, "bool_yes_no"),
    Stat("Managers down", f"sum(1 - {_select('manager_up')})", _BAD),
    Stat("Nodes ready", _select("nodes", 'state="ready"')),
    Stat("Nodes not ready", f"sum(1 - {_select('node_ready')})", _BAD),
    Stat("Replicas running", f"sum({_select('service_replicas_running')})"),
    Stat("Replicas missing", f"sum({_MISSING})", _BAD),
    Stat("Updates paused", f"sum({_select('service_update_paused')})", _BAD),
)

_ROWS: Final[Mapping[str, tuple[Panel, ...]]] = {
    "Services": (
        Panel("CPU (cores)", "none", {_SERVICE: _top(_select("service_cpu_cores"))}),
        Panel("Memory", "bytes", {_SERVICE: _top(_select("service_memory_bytes"))}),
        Panel("Network", "Bps", {"{{service}} {{direction}}": _top(_select("service_network_bytes_per_second"))}),
        Panel("Replicas running", "none", {_SERVICE: _top(_select("service_replicas_running"))}),
        Panel("Replicas missing", "none", {_SERVICE: _top(_MISSING)}),
        Panel(
            "Failures in 15 minutes",
            "none",
            {
                "{{service}} failed tasks": _top(f"round(increase({_select('service_task_failures_total')}[15m]))"),
                "{{service}} OOM kills": _top(f"round(increase({_select('service_oom_kills_total')}[15m]))"),
            },
        ),
    ),
    "Routes": (
        Panel("Requests", "reqps", {_ROUTE: _top(_by_route("route_requests_total"))}),
        Panel("Server errors (5xx)", "reqps", {_ROUTE: _top(_by_route("route_errors_total", 'class="5xx"'))}),
        Panel(
            "Response time (p95)",
            "s",
            {_ROUTE: _top(f"histogram_quantile(0.95, {_by_route('route_response_seconds_bucket')})")},
        ),
    ),
    "Nodes": (
        Panel("CPU used", "percentunit", {_NODE: _ratio_of_total("node_cpu_cores", "used")}),
        Panel("Memory used", "percentunit", {_NODE: _ratio_of_total("node_memory_bytes", "used")}),
        Panel("Disk used", "percentunit", {_NODE: _ratio_of_total("node_disk_bytes", "used")}),
        Panel("CPU reserved", "percentunit", {_NODE: _ratio_of_total("node_cpu_cores", "reserved")}),
        Panel("Memory reserved", "percentunit", {_NODE: _ratio_of_total("node_memory_bytes", "reserved")}),
        Panel("Pressure", "percentunit", {"{{node}} {{resource}}": _top(_select("node_pressure_ratio"))}),
        Panel("Daemons' memory", "bytes", {"{{node}} {{daemon}}": _top(_select("daemon_memory_bytes"))}),
        Panel("Daemons' open files", "none", {"{{node}} {{daemon}}": _top(_select("daemon_open_files"))}),
    ),
    "Managers": (
        Panel("Commit time (p99)", "s", {_NODE: _p99("manager_commit_seconds")}),
        Panel("Journal fsync (p99)", "s", {_NODE: _p99("manager_fsync_seconds")}),
        Panel("Event loop lag (p99)", "s", {_NODE: _p99("manager_loop_lag_seconds")}),
        Panel("Leader", "none", {_NODE: _select("manager_is_leader")}),
        Panel("Replication lag (entries)", "none", {_NODE: _select("manager_raft_lag_entries")}),
        Panel("Memory", "bytes", {_NODE: _select("manager_memory_bytes")}),
        Panel("Requests", "reqps", {"{{code}}": f"sum by (code) ({_rate('manager_requests_total')})"}),
        Panel("Relayed traffic", "Bps", {_NODE: _rate("manager_relay_bytes_total")}),
        Panel(
            "Time until a node's certificate expires",
            "dtdurations",
            {"first node": f"min({_select('node_certificate_expiry_timestamp_seconds')}) - time()"},
        ),
    ),
}


def dashboard_json() -> str:
    dashboard = {
        "uid": "pyswarm",
        "title": "pyswarm",
        "tags": ["pyswarm"],
        "schemaVersion": 39,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-3h", "to": "now"},
        "annotations": {"list": []},
        "templating": {"list": _variables()},
        "panels": [{"id": number, **panel} for number, panel in enumerate(_panels(), start=1)],
    }
    return json.dumps(dashboard, indent=2) + "\n"


def _variables() -> list[dict[str, Any]]:
    # refresh when the time range changes; sort by name
    query = {"type": "query", "datasource": _DATA_SOURCE, "refresh": 2, "sort": 1}
    return [
        {"type": "datasource", "name": "datasource", "label": "Data source", "query": "prometheus"},
        {**query, "name": "instance", "label": "Exporter", "query": "label_values(pyswarm_up, instance)"},
        {
            **query,
            "name": "stack",
            "label": "Stack",
            "query": 'label_values(pyswarm_service_replicas_desired{instance="$instance"}, stack)',
            "multi": True,
            "includeAll": True,
            "allValue": ".*",  # also matches the services that are in no stack
            "current": {"text": "All", "value": "$__all"},
        },
    ]


def _panels() -> Iterator[dict[str, Any]]:
    width = _GRID_COLUMNS // len(_STATS)
    for position, stat in enumerate(_STATS):
        yield {**_stat(stat), "gridPos": {"x": position * width, "y": 0, "w": width, "h": 4}}
    y, width, height = 4, _GRID_COLUMNS // 3, 8
    for title, panels in _ROWS.items():
        row_position = {"x": 0, "y": y, "w": _GRID_COLUMNS, "h": 1}
        yield {"type": "row", "title": title, "collapsed": False, "panels": [], "gridPos": row_position}
        y += 1
        for start in range(0, len(panels), 3):
            for column, panel in enumerate(panels[start : start + 3]):
                yield {**_time_series(panel), "gridPos": {"x": column * width, "y": y, "w": width, "h": height}}
            y += height


def _stat(stat: Stat) -> dict[str, Any]:
    steps = [{"value": None, "color": stat.colors[0]}, {"value": 1, "color": stat.colors[1]}]
    return {
        "type": "stat",
        "title": stat.title,
        "datasource": _DATA_SOURCE,
        # An instant query shows "No data" for a missing value; a range query would show the last known one.
        "targets": [{"refId": "A", "expr": stat.query, "instant": True}],
        "fieldConfig": {
            "defaults": {"unit": stat.unit, "thresholds": {"mode": "absolute", "steps": steps}},
            "overrides": [],
        },
    }


def _time_series(panel: Panel) -> dict[str, Any]:
    return {
        "type": "timeseries",
        "title": panel.title,
        "datasource": _DATA_SOURCE,
        "targets": [
            {"refId": chr(ord("A") + index), "expr": query, "legendFormat": legend}
            for index, (legend, query) in enumerate(panel.queries.items())
        ],
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
    }
