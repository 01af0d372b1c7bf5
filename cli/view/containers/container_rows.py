"""Rows for `container ls` (pure)."""

import json
from collections.abc import Mapping, Sequence
from types import MappingProxyType

from msgspec import Struct

from pyswarm.cli.view.table import Row, column
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.values.human import ago, human_duration, size
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.v1 import local_pb2

CONTAINER_COLUMNS = (
    column("CONTAINER ID", "ID"),
    column("IMAGE", "Image"),
    column("COMMAND", "Command"),
    column("CREATED", "RunningFor"),
    column("STATUS", "Status"),
    column("PORTS", "Ports"),
    column("NAMES", "Names"),
)
SIZE_COLUMNS = (*CONTAINER_COLUMNS, column("SIZE", "Size"))
_COMMAND_WIDTH = 20


class StoredContainer(Struct, frozen=True):
    """A container on this node, as its runtime reports it. Times are seconds since the epoch, 0 for not yet.

    `state` is Docker's name for it. `health` is starting, healthy or unhealthy, or "" without a health check.
    """

    id: str
    name: str
    image: str
    command: tuple[str, ...]
    labels: Mapping[str, str]
    state: str
    created_at: float
    started_at: float = 0.0
    finished_at: float = 0.0
    exit_code: int = 0
    health: str = ""
    image_id: str = ""
    mounts: tuple[tuple[str, str], ...] = ()
    """(source, target) pairs. A source is a host path or a volume name."""
    is_standalone: bool = False
    ports: tuple[tuple[str, str], ...] = ()
    """For a standalone container, in the format of `published_ports`."""


def published_ports(record: local_pb2.StandaloneContainer) -> list[tuple[str, str]]:
    """Return each published port of a container ("80/tcp") with its address on the node ("0.0.0.0:8080")."""
    ports = sorted((p.target_port, p.protocol or "tcp", p.host_address or "0.0.0.0", p.host_port) for p in record.ports)
    return [
        (f"{target}/{protocol}", f"[{address}]:{port}" if ":" in address else f"{address}:{port}")
        for target, protocol, address, port in ports
    ]


def container_rows(
    containers: Sequence[StoredContainer],
    *,
    now: float,
    no_trunc: bool = False,
    sizes: Mapping[str, int] = MappingProxyType({}),
) -> list[Row]:
    """Return one row for each container, newest first. `sizes` maps container ids to their disk usage in bytes."""
    newest_first = sorted(containers, key=lambda c: (-c.created_at, c.id))
    return [
        {**_row(container, now, no_trunc), "Size": size(sizes.get(container.id, 0), 4)} for container in newest_first
    ]


def status_of(container: StoredContainer, now: float) -> str:
    if container.state == "removing":
        return "Removal In Progress"
    if container.state in ("exited", "restarting"):
        return f"{container.state.capitalize()} ({container.exit_code}) {ago(container.finished_at, now)}"
    if container.state == "created":
        return "Created"
    return f"Up {human_duration(max(0.0, now - container.started_at))}{_status_suffix(container)}"


def _status_suffix(container: StoredContainer) -> str:
    if container.state == "paused":
        return " (Paused)"
    if container.health == "starting":
        return " (health: starting)"
    return f" ({container.health})" if container.health else ""


def _row(container: StoredContainer, now: float, no_trunc: bool) -> Row:
    command = " ".join(f"'{word}'" if " " in word else word for word in container.command)
    if not no_trunc and len(command) > _COMMAND_WIDTH:
        command = f"{command[: _COMMAND_WIDTH - 1]}…"
    return {
        "ID": container.id if no_trunc else container.id[:12],
        "Image": container.image if no_trunc else without_digest(container.image),
        "Command": json.dumps(command, ensure_ascii=False),
        "CreatedAt": rfc3339_micros(container.created_at),
        "RunningFor": ago(container.created_at, now),
        "State": container.state,
        "Status": status_of(container, now),
        "Ports": ", ".join(f"{address}->{port}" for port, address in container.ports),
        "Names": container.name,
        "Mounts": ",".join(source or target for source, target in container.mounts),
        "LocalVolumes": str(sum(not source.startswith("/") for source, _ in container.mounts)),
        "Labels": ",".join(f"{key}={value}" for key, value in sorted(container.labels.items())),
    }
