"""The agent's task journal: accepted tasks, their specs and their statuses, persisted across restarts.

An append-only file with one line per change, so that tasks continue after a restart even with no manager reachable. A
line survives a process crash once it is written, and a power failure once it is synced; tasks that start together share
one fsync (`synced`). When the file is mostly garbage, it is compacted into a temporary file and renamed.

Each line is a JSON object: `accepted` adds a task or changes its assignment, `status` updates the status of task `id`,
and an `id` alone deletes it. The lines of a deleted task are overwritten at once, because its environment may hold a
password.
"""

import asyncio
import os
import sys
from collections.abc import Iterable
from itertools import accumulate
from pathlib import Path

from msgspec import Struct, json
from msgspec.structs import replace

from pyswarm.common.atomic_file import Sync, open_atomic, sync_directory
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.model.networks import MetadataAccess
from pyswarm.proto.model.objects import Task, TaskStatus
from pyswarm.proto.model.spec import PortConfig, TaskSpec
from pyswarm.worker.agent.coalescing import Coalescer

log = get_logger(__name__)

GARBAGE_BYTES_MAX = 4 * 1024 * 1024
"""The file size above which it is compacted; the limit is higher when there is more live data."""

_BINARY: int = getattr(os, "O_BINARY", 0)
"""Without it, Windows translates newlines."""


class AcceptedTask(Struct, frozen=True, omit_defaults=True):
    """A task as it was assigned, and the status that was reached here (which may not have been reported yet)."""

    task: Task
    spec: TaskSpec
    ports: tuple[PortConfig, ...] = ()
    service_name: str = ""
    status: TaskStatus = TaskStatus()
    is_shut: bool = False
    """The task runs but failed its readiness check: it gets no connections, even after a restart of the agent."""
    boot: str = ""
    """Identifies the boot in which the task was accepted, or prepared if that was a later one."""
    merge_images_since: float = 0.0
    release: int = 0
    """The release of its stack that it was first assigned under."""
    stack: str = ""
    metadata_access: MetadataAccess = MetadataAccess.KEPT
    finished_hooks: int = 0
    """How many of its post-start hooks have succeeded."""
    is_initialized: bool = False
    """It continues with task volumes that an earlier task's init containers have filled, so its own do not run."""
    has_named_volumes: bool = False
    """Whether all its anonymous volumes that get names have them. `spec` then has their mounts."""


class _Line(Struct, frozen=True, omit_defaults=True):
    id: str
    accepted: AcceptedTask | None = None
    status: TaskStatus | None = None


class Journal:
    """The file `tasks.log` in `directory`."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._path = directory / "tasks.log"
        self._live = _read(self._path)
        self._size = self._compacted_size = 0
        self._extents: dict[str, list[tuple[int, int]]] = {}
        """The offset and length of each task's `accepted` lines."""
        self._file: int | None = None
        try:
            self._compact()
        except OSError as error:
            log.warning("failed to compact the task journal; appending to it", file=self._path, reason=error)
            self._resume_existing()
        self._syncs = Coalescer(self._sync)

    def load(self) -> list[AcceptedTask]:
        """Return every accepted task, sorted by id."""
        return [self._live[task_id] for task_id in sorted(self._live)]

    def write(self, accepted: AcceptedTask) -> None:
        """Persist a task. Raises OSError if the write fails; the journal then keeps the previous version."""
        stored = self._live.get(accepted.task.id)
        if stored is not None and replace(stored, status=accepted.status) == accepted:
            self._append(_Line(accepted.task.id, status=accepted.status))
        else:
            offset = self._size
            self._append(_Line(accepted.task.id, accepted=accepted))
            self._extents.setdefault(accepted.task.id, []).append((offset, self._size - offset))
        self._live[accepted.task.id] = accepted

    def remove(self, task_id: str) -> None:
        """Delete a task. If the write fails, the next agent finds that it is gone, and the managers confirm that."""
        if self._live.pop(task_id, None) is not None:
            try:
                self._append(_Line(task_id))
                self._overwrite(self._extents.pop(task_id, ()), _Line(task_id))
            except OSError as error:
                log.warning("failed to record a task's removal in the journal", task=task_id, reason=error)

    async def synced(self) -> None:
        """Wait until everything written so far is on disk. Raises OSError if the sync fails."""
        await self._syncs.outcome()

    def close(self) -> None:
        if self._file is not None:
            file, self._file = self._file, None
            os.close(file)

    def _descriptor(self) -> int:
        """Return the file's descriptor for appending. A compaction closes it."""
        if self._file is None:
            self._file = os.open(self._path, os.O_WRONLY | os.O_APPEND | _BINARY)
        return self._file

    def _append(self, line: _Line) -> None:
        file = self._descriptor()
        try:
            self._size += _write(file, json.encode(line) + b"\n")
        except OSError:
            # A partial line would corrupt the next one.
            os.ftruncate(file, self._size)
            raise

    def _overwrite(self, extents: Iterable[tuple[int, int]], line: _Line) -> None:
        """Overwrite earlier lines with a shorter one. A line torn by a power failure counts as damaged."""
        encoded = json.encode(line)
        # Not through the journal's descriptor, which is O_APPEND.
        file = os.open(self._path, os.O_WRONLY | _BINARY)
        try:
            for offset, length in extents:
                os.lseek(file, offset, os.SEEK_SET)
                _write(file, encoded.ljust(length - 1) + b"\n")
        finally:
            os.close(file)

    async def _sync(self) -> None:
        # No other sync is in progress, so the file is not replaced meanwhile.
        await asyncio.to_thread(_sync_data, self._descriptor())
        if self._size > max(GARBAGE_BYTES_MAX, 2 * self._compacted_size):
            try:
                self._compact()
            except OSError as error:
                log.warning("failed to compact the task journal; it keeps growing", file=self._path, reason=error)
                self._compacted_size = self._size

    def _compact(self) -> None:
        """Write the live tasks to a temporary file, and rename it into place."""
        lines = {a.task.id: json.encode(_Line(a.task.id, accepted=a)) + b"\n" for a in self.load()}
        with open_atomic(self._path, sync=Sync.CONTENT, mode=0o600, temporary=self._path.with_suffix(".new")) as file:
            size = file.write(b"".join(lines.values()))
            self.close()  # Windows cannot replace an open file
        ends = accumulate(map(len, lines.values()))
        self._extents = {
            id: [(end - len(line), len(line))] for (id, line), end in zip(lines.items(), ends, strict=True)
        }
        self._size = self._compacted_size = size
        sync_directory(self._path.parent)
        self._descriptor()  # open it now: the process may be out of descriptors later

    def _resume_existing(self) -> None:
        """Open the existing file for appending, and terminate an incomplete last line."""
        self.close()
        file = self._file = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_APPEND | _BINARY, 0o600)
        self._size = os.fstat(file).st_size
        if self._size:
            os.lseek(file, -1, os.SEEK_END)
            if os.read(file, 1) != b"\n":
                self._size += _write(file, b"\n")
        self._compacted_size = self._size


def _read(path: Path) -> dict[str, AcceptedTask]:
    """Return the tasks in a journal. Unreadable lines are logged.

    After a power failure the last lines may be torn or missing; everything that was done based on them is safe to
    repeat.
    """
    live: dict[str, AcceptedTask] = {}
    if not path_exists(path):
        return live
    decoder = json.Decoder(_Line)
    for number, text in enumerate(path.read_bytes().splitlines(), start=1):
        try:
            line = decoder.decode(text)
        except ValueError as error:
            log.error("skipping a corrupt journal line", file=path, line=number, error=error)
            continue
        if line.accepted is not None:
            live[line.id] = line.accepted
        elif line.status is None:
            live.pop(line.id, None)
        elif line.id in live:
            live[line.id] = replace(live[line.id], status=line.status)
    return live


def _sync_data(file: int) -> None:
    if sys.platform == "linux":
        os.fdatasync(file)
    else:
        os.fsync(file)


def _write(file: int, data: bytes) -> int:
    """Write all of `data`; return its length."""
    remaining = memoryview(data)
    while remaining:
        remaining = remaining[os.write(file, remaining) :]
    return len(data)
