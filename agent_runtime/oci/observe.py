"""The read-only `pyswarm-oci` commands: `list`, `ps` and `events`."""

import json
import subprocess
import time
from collections.abc import Sequence
from typing import Any

from pyswarm.agent_runtime.oci.cgroup import ContainerCgroup
from pyswarm.agent_runtime.oci.lifecycle import require_status
from pyswarm.agent_runtime.oci.state import Container, StateRoot
from pyswarm.agent_runtime.oci.status import CREATED, PAUSED, RUNNING, STOPPED, full_state, status_of
from pyswarm.agent_runtime.oci.usage import usage
from pyswarm.proto.errors import InvalidArgument

_COLUMNS = ("ID", "PID", "STATUS", "BUNDLE", "CREATED", "OWNER")
_UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}


def show_list(root: StateRoot, *, as_json: bool, quiet: bool) -> None:
    containers = list(root.all())
    if quiet:
        for container in containers:
            print(container.id)
        return
    states = [full_state(root, container) for container in containers]
    if as_json:
        print(_compact_json(states))
        return
    rows = [_COLUMNS, *(tuple(str(state[column.lower()]) for column in _COLUMNS) for state in states)]
    _print_table(rows)


def _print_table(rows: Sequence[Sequence[str]]) -> None:
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    for row in rows:
        print("   ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


def show_processes(container: Container, *, as_json: bool, options: Sequence[str]) -> None:
    """Print the PIDs in the container's cgroup, or their lines of ps(1)."""
    pids = ContainerCgroup.required(container.cgroup, "list its processes").processes()
    if as_json:
        print(json.dumps(sorted(pids)))
        return
    result = subprocess.run(["ps", *(options or ["-ef"])], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise InvalidArgument(f"ps: {result.stderr.strip()}", remedy="Pass valid ps options.")
    header, *lines = result.stdout.splitlines()
    if "PID" not in header.split():
        raise InvalidArgument("the ps output has no PID column", remedy="Pass options that include it, such as -ef.")
    pid_column = header.split().index("PID")
    print(header)
    for line in lines:
        if int(line.split()[pid_column]) in pids:
            print(line)


def show_events(root: StateRoot, container: Container, *, interval: str, once: bool) -> None:
    """Print the resource usage as a JSON line every `interval`, and a line per OOM event, until the container stops."""
    require_status(status_of(root, container), (CREATED, RUNNING, PAUSED), "watch", container.id)
    cgroup, seconds = ContainerCgroup.required(container.cgroup, "read its resource usage"), seconds_of(interval)
    kills = cgroup.cgroups.oom_kills(cgroup.name)
    while True:
        _print_event("stats", container.id, usage(cgroup))
        if once:
            return
        time.sleep(seconds)
        if status_of(root, container) == STOPPED:
            return
        before, kills = kills, cgroup.cgroups.oom_kills(cgroup.name)
        if kills > before:
            _print_event("oom", container.id, None)


def _print_event(kind: str, container_id: str, data: Any) -> None:
    event = {"type": kind, "id": container_id, **({"data": data} if data else {})}
    print(_compact_json(event), flush=True)


def _compact_json(value: Any) -> str:
    """Return compact JSON as runc writes it, because scripts grep it."""
    return json.dumps(value, separators=(",", ":"))


def seconds_of(text: str) -> float:
    """Parse a duration such as `500ms`, `5s` or `1m` into seconds. Raises InvalidArgument."""
    number = text.rstrip("hms")
    try:
        seconds = float(number) * _UNITS[text.removeprefix(number)]
    except (ValueError, KeyError):
        seconds = 0.0
    if not 0 < seconds < 10**6:
        raise InvalidArgument(f"invalid --interval {text!r}", remedy="Write 5s, 500ms or 1m.")
    return seconds
