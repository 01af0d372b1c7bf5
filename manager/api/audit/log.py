"""A manager's audit logs: bounded queues in front of the files, which a thread writes.

`audit` holds the replicated records. It needs no fsync per write: after a crash, Raft replays the entries since its
last snapshot, and records already in the files are skipped. The store calls `sync` before a snapshot replaces those
entries. `local` holds what only this manager knows, and `anonymous` the refusals of callers without a certificate. They
are separate files, so that refusals never push changes out.

While the disk is full, records wait in the queue. Those that do not fit are lost, and leave a gap in the numbers.
"""

import asyncio
import shutil
import threading
from collections import deque
from collections.abc import Callable, Generator
from contextlib import ExitStack
from typing import Final, NamedTuple

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.audit_record import to_lines
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import list_matching, path_exists
from pyswarm.manager.api.audit.files import Line, LogFiles, read_lines
from pyswarm.manager.store.apply import AuditPayload
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)

QUEUE_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size limit for records that are waiting to be written: enough for about 80,000 calls."""

WRITE_BYTES: Final = 512 * 1024
"""How many bytes of records are written at once."""

RETRY_SECONDS: Final = 1.0


class _Queued(NamedTuple):
    payload: AuditPayload
    first_number: int
    raft_index: int


class LogReading(NamedTuple):
    """`last` is the number of the last record that was appended, whether or not it reached the files."""

    batches: Generator[list[Line], None, None]
    last: int


class AuditLog:
    """Implements `manager.store.store.AuditSink`. Thread-safe."""

    def __init__(
        self,
        files: LogFiles,
        *,
        is_replicated: bool,
        prepare: Callable[[], None] = lambda: None,
        queue_bytes_max: int = QUEUE_BYTES_MAX,
    ) -> None:
        """`prepare` runs before the files are opened, and may raise OSError."""
        self._files = files
        self._is_replicated = is_replicated
        self._prepare = prepare
        self._queue_bytes_max = queue_bytes_max
        # Local records have no second copy, so they are written sooner.
        self._pause_seconds = 0.5 if is_replicated else 0.02
        self._queue: deque[_Queued] = deque()
        self._queue_bytes = 0
        self._queue_lock = threading.Lock()
        self._files_lock = threading.Lock()
        self._wake: Callable[[], object] = lambda: None
        self._appended = 0
        self._written: int | None = None
        """The number of the files' last record; None while that is unknown."""
        self._offset = 0 if is_replicated else None
        """Added to the queued numbers: local records are counted from 1 in each process."""
        self.write_error = ""

    def append(self, payload: AuditPayload, *, first_number: int = 0, index: int = 0) -> None:
        """Queue records. Records of a local log need no number."""
        with self._queue_lock:
            first_number = first_number or self._appended + 1
            self._appended = first_number + payload.count - 1
            is_written = self._is_replicated and self._appended <= (self._written or 0)
            if is_written or self._queue_bytes + len(payload.data) > self._queue_bytes_max:
                return
            self._queue.append(_Queued(payload, first_number, index))
            self._queue_bytes += len(payload.data)
            if len(self._queue) == 1:
                self._wake()

    async def run(self) -> None:
        """Write queued records until cancelled. The owner calls `sync` afterwards."""
        loop, has_records = asyncio.get_running_loop(), asyncio.Event()
        self._wake = lambda: loop.call_soon_threadsafe(has_records.set)
        try:
            while True:
                has_records.clear()
                if not self._queue:
                    await has_records.wait()
                await asyncio.to_thread(self.flush)
                await asyncio.sleep(RETRY_SECONDS if self.write_error else self._pause_seconds)
        finally:
            self._wake = lambda: None

    def sync(self) -> None:
        self.flush(is_durable=True)

    def flush(self, *, is_durable: bool = False) -> None:
        """Write the records that are queued by now. Blocking. A failure shows in `write_error`."""
        with self._files_lock:
            try:
                self._write_queued()
                if is_durable:
                    self._files.sync()
            except OSError as error:
                self._written = None
                message = f"failed to write {self._files.path}: {error.strerror}"
                if message != self.write_error:
                    log.error("failed to write the audit log; retrying", file=self._files.path, reason=error.strerror)
                self.write_error = message
            else:
                if self.write_error:
                    log.info("audit log is writable again", file=self._files.path)
                self.write_error = ""

    def read(self, stack: ExitStack, *, after: int) -> LogReading:
        """Flush, and open the records after this number. Blocking. `stack` closes the files; raises OSError."""
        appended = self._appended
        self.flush()
        with self._files_lock:
            last = max(appended + (self._offset or 0), self._written or 0)
            files = self._files.open_all(stack) if last > after else ()
            return LogReading(read_lines(files, after=after, last=last), last)

    def _write_queued(self) -> None:
        if self._written is None:
            self._prepare()
            self._written = self._files.recover()
        if self._offset is None:
            self._offset = self._written
        with self._queue_lock:
            queued = list(self._queue)
        lines: list[bytes] = []
        size = dequeued = 0
        for position, (payload, first_number, index) in enumerate(queued, 1):
            first = first_number + self._offset
            lines += to_lines(payload.data, first_number=first, index=index)[max(0, self._written + 1 - first) :]
            size += len(payload.data)
            if size >= WRITE_BYTES or position == len(queued):
                if lines:
                    self._files.append(lines)
                    self._written = first + payload.count - 1
                self._dequeue(position - dequeued, size)
                lines, size, dequeued = [], 0, position

    def _dequeue(self, count: int, size: int) -> None:
        with self._queue_lock:
            for _ in range(count):
                self._queue.popleft()
            self._queue_bytes -= size


class AuditLogs:
    """The three logs of one manager.

    They outlive a demotion, unlike the marker file beside the manager's Raft state. Logs without that marker are from
    an earlier membership, perhaps in another cluster, and their numbers do not apply.
    """

    def __init__(self, paths: NodePaths) -> None:
        self._directory = paths.logs / "audit"
        self._marker = paths.manager / "audit-started"
        self._lock = threading.Lock()
        self.replicated = self._log("audit", files_max=10, is_replicated=True)
        self.local = self._log("local", files_max=3, is_replicated=False)
        self.anonymous = self._log("anonymous", files_max=2, is_replicated=False)
        self.by_name = {"audit": self.replicated, "local": self.local, "anonymous": self.anonymous}

    async def run(self) -> None:
        """Write the logs until cancelled, and then what is left in their queues."""
        try:
            async with asyncio.TaskGroup() as group:
                for name, audit_log in self.by_name.items():
                    group.create_task(audit_log.run(), name=f"{name}-log")
        finally:
            for audit_log in self.by_name.values():
                await asyncio.to_thread(audit_log.flush)

    def _log(self, name: str, *, files_max: int, is_replicated: bool) -> AuditLog:
        files = LogFiles(self._directory / f"{name}.log", files_max=files_max)
        return AuditLog(files, is_replicated=is_replicated, prepare=self._archive_earlier_logs)

    def _archive_earlier_logs(self) -> None:
        with self._lock:
            if path_exists(self._marker):
                return
            if earlier := list_matching(self._directory, "*.log*"):
                previous = self._directory / "previous"
                shutil.rmtree(previous, ignore_errors=True)
                previous.mkdir(mode=0o700)
                for file in earlier:
                    file.rename(previous / file.name)
                log.info("moved the audit logs of an earlier membership", to=previous)
            self._marker.parent.mkdir(parents=True, exist_ok=True)
            atomic_write(self._marker, b"", sync=Sync.FULL, mode=0o600)
