"""Format and write the lines of `service logs` and `container logs`."""

import sys
from collections.abc import Iterable
from itertools import groupby
from operator import itemgetter

from msgspec import Struct

from pyswarm.cli.records import TaskList
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.printable import escape_line
from pyswarm.proto.model.objects import Task
from pyswarm.proto.v1.types_pb2 import LogLines


class LogStyle(Struct, frozen=True):
    timestamps: bool = False
    raw: bool = False
    no_resolve: bool = False
    no_task_ids: bool = False
    no_trunc: bool = False
    details: bool = False


def log_lines(chunk: LogLines, details: str, origin: str, style: LogStyle) -> bytes:
    """Return `[time ]origin[details ]data` and a newline for each line. The data is not escaped."""
    timestamp = f"{rfc3339_micros(chunk.timestamp)} " if style.timestamps else ""
    return prefixed_lines(chunk.data, escape_line(f"{timestamp}{origin}{f'{details} ' if style.details else ''}"))


def prefixed_lines(data: bytes, text: str) -> bytes:
    prefix = text.encode()
    # No per-line Python code: there may be millions of lines.
    return prefix + (data.replace(b"\n", b"\n" + prefix) if prefix else data) + b"\n"


def write_chunks(chunks: Iterable[tuple[str, bytes]]) -> None:
    """Write each chunk to stdout or stderr, preserving the order even when both are the same terminal."""
    for stream, group in groupby(chunks, key=itemgetter(0)):
        out = sys.stderr.buffer if stream == "stderr" else sys.stdout.buffer
        out.writelines(data for _, data in group)
        out.flush()


def task_name(task: Task, task_list: TaskList, *, no_resolve: bool = False) -> str:
    """Return `<service>.<slot>`, or `<service>.<node id>` for a task of a global service."""
    service = task_list.services.get(task.service_id)
    revision = task_list.revisions.get(task.revision_id)
    name = service.spec.name if service else revision.service_name if revision else ""
    return f"{task.service_id if no_resolve else name or task.service_id}.{task.slot or task.node_id}"
