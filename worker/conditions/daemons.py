"""Decide which conditions follow from the state of this node's daemons (pure)."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from pyswarm.proto.errors import Problem
from pyswarm.proto.model.conditions import (
    DAEMON_DEGRADED,
    DAEMON_UNRESPONSIVE,
    DNS_UNAVAILABLE,
    RESTART_REQUIRED,
    NodeCondition,
)

RUNTIME: Final = "pyswarm-runtime"
WORKER: Final = "pyswarm-worker"

_CONDITION_TYPES: Final = {RUNTIME: DAEMON_UNRESPONSIVE, "pyswarm-names": DNS_UNAVAILABLE}
"""Tasks do not depend on the other daemons."""

_SUPERVISOR_DOWN: Final = NodeCondition(
    DAEMON_DEGRADED,
    "pyswarmd does not respond, so daemons that fail are not restarted",
    "Run `systemctl restart pyswarmd` on that node; containers keep running.",
)


def runtime_condition(status: Mapping[str, Any] | None, logs: Path) -> NodeCondition:
    """Return the condition for a runtime that does not answer the worker. `status` is pyswarmd's, if it answers."""
    entry = next((daemon for daemon in _daemons(status) if daemon["name"] == RUNTIME), {})
    return _condition(RUNTIME, entry, logs)


def supervisor_conditions(status: Mapping[str, Any] | None, logs: Path) -> Iterator[NodeCondition]:
    """Yield the conditions of pyswarmd, and of the daemons that its watchdog checks."""
    if status is None:
        yield _SUPERVISOR_DOWN
    elif restart := status.get("restart"):
        yield NodeCondition(RESTART_REQUIRED, restart["message"], restart["remedy"])
    for entry in _daemons(status):
        is_healthy = entry["running"] and entry["responding"]
        if not is_healthy and entry["name"] != WORKER:
            yield _condition(entry["name"], entry, logs)


def _daemons(status: Mapping[str, Any] | None) -> list[Mapping[str, Any]]:
    return [] if status is None else status.get("daemons") or []


def _condition(daemon: str, entry: Mapping[str, Any], logs: Path) -> NodeCondition:
    type = _CONDITION_TYPES.get(daemon, DAEMON_DEGRADED)
    error, remedy = Problem.from_output(entry.get("says", ""))
    message = f"{daemon} cannot start: {error}" if error else entry.get("reason") or f"{daemon} does not respond"
    default_remedy = f"pyswarmd restarts it. If this persists, read {logs / daemon}.log on that node."
    return NodeCondition(type, message, remedy or default_remedy)
