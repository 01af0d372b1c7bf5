"""Snapshot scheduling: when to take a snapshot, log compaction afterwards, and installing a received one.

Writing (snapshot_job.py) and restoring run in a separate thread from the journal's, so that journal writes never queue
behind them.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.memory import free
from pyswarm.manager.raft.disk.snapshots import SnapshotHeader, SnapshotWriter
from pyswarm.manager.raft.disk.state import DiskState
from pyswarm.manager.raft.disk.thread import DiskThread
from pyswarm.manager.raft.group_view import by_raft_id
from pyswarm.manager.raft.guard.core import Core
from pyswarm.manager.raft.guard.guard import Guard
from pyswarm.manager.raft.guard.snapshot_job import SnapshotJob
from pyswarm.manager.raft.participation import Participation
from pyswarm.manager.raft.port import StateMachine
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.proto.errors import Internal

log = get_logger(__name__)


class Snapshotting:
    """`wake` schedules an engine step, and `fail` stops the member with an error."""

    def __init__(
        self,
        *,
        state: DiskState,
        machine: StateMachine,
        disk: DiskThread,
        settings: RaftSettings,
        clock: Clock,
        participation: Participation,
        wake: Callable[[], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._state = state
        self._disk = disk
        self._settings = settings
        self._clock = clock
        self._participation = participation
        self._wake = wake
        self._fail = fail
        self._loop = asyncio.get_running_loop()
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="raft-snapshot")
        # Reads have a separate thread: writing a snapshot is slow, and a follower is waiting for the read.
        self._readers = ThreadPoolExecutor(1, thread_name_prefix="raft-snapshot-reader")
        self._reading: asyncio.Future[None] | None = None
        self.job = SnapshotJob(
            store=state.snapshots,
            executor=self._executor,
            chunks=machine.snapshot,
            members_at=lambda index: by_raft_id(state.members.at(index)),
            removed_at=state.members.removed_at,
            members_now=lambda: by_raft_id(state.members.present()),
            finished=self._on_written,
        )
        self.job.restored = state.header
        self._installing: asyncio.Future[None] | None = None
        self._retry_index = 0
        self._requested_at_index = -1
        self._guard: Guard
        self._core: Core

    def attach(self, core: Core, guard: Guard) -> None:
        self._core, self._guard = core, guard

    @property
    def applied_index(self) -> int:
        """The state machine's applied index. Before its first tick, the core does not know what was restored."""
        restored = self.job.restored.index if self.job.restored is not None else 0
        return max(int(self._core.raftLastApplied), restored)

    # -- writing

    def request(self) -> None:
        """Take a snapshot as soon as there is a new applied entry."""
        self._requested_at_index = self.applied_index

    def replace(self, error: Exception) -> None:
        """Take another snapshot because the newest is unreadable, and a restart from it would fail."""
        header = self._state.header
        if header is not None and header.index > self._requested_at_index:
            log.error("failed to read raft snapshot; writing a new one", index=header.index, reason=str(error))
            self.request()

    def begin_if_due(self) -> None:
        header = self._state.header
        if header is None or self._guard.is_installing:
            return
        grown_by = self._state.journal.bytes - self._state.bytes_at_snapshot
        if self.job.is_running:
            if grown_by >= 2 * self._settings.snapshot_bytes:
                # A throttled job can take minutes on a large state, while all new entries stay in memory.
                self.job.unthrottle()
            return
        applied = self.applied_index
        has_many_entries = applied - header.index >= self._settings.snapshot_entries
        has_many_bytes = grown_by >= self._settings.snapshot_bytes
        is_requested = header.index <= self._requested_at_index
        if (has_many_entries or has_many_bytes or is_requested) and applied >= max(header.index + 1, self._retry_index):
            # A failed attempt is repeated after some more entries, not at every tick.
            self._retry_index = applied + max(1, self._settings.snapshot_entries // 10)
            self._core.forceLogCompaction()

    def _on_written(self, header: SnapshotHeader) -> None:
        self._state.snapshot_taken(header)
        # The core compacts its log right after this call; remove the segments afterwards.
        self._loop.call_soon(self._remove_segments)

    def _remove_segments(self) -> None:
        if not self._participation.is_down:
            self._state.bytes_at_snapshot = self._state.journal.bytes
            self._retry_index = 0
            self._loop.run_in_executor(self._executor, free, self._state.journal.take_compacted())
            first_index = self._state.journal.first_index
            removal = self._loop.run_in_executor(self._disk, self._state.remove_covered, first_index)
            removal.add_done_callback(self._on_segments_removed)

    def _on_segments_removed(self, done: "asyncio.Future[None]") -> None:
        if not done.cancelled() and done.exception() is not None:
            self._fail(Internal(f"failed to remove old journal segments: {done.exception()}"))

    # -- sending

    def read(self, work: Callable[[], None]) -> None:
        """Run `work`, which reads a snapshot for a follower, in a thread, then wake the engine."""
        self._reading = self._loop.run_in_executor(self._readers, work)
        self._reading.add_done_callback(lambda _: self._wake())

    # -- receiving

    def install(self, header: SnapshotHeader, writer: SnapshotWriter) -> None:
        """Persist a received snapshot and restore the state machine from it, then notify the guard."""
        # The install queues behind any local snapshot in progress, and this member accepts no entries meanwhile.
        self.job.unthrottle()
        self._installing = self._loop.run_in_executor(self._executor, self._state.restore_received, header, writer)
        self._installing.add_done_callback(lambda done: self._on_installed(done, header))

    def _on_installed(self, done: "asyncio.Future[None]", header: SnapshotHeader) -> None:
        self._installing = None
        if done.cancelled():
            return
        if self._participation.is_down:
            if (error := done.exception()) is not None:
                log.warning("snapshot not installed", reason=str(error))
            return
        try:
            done.result()
            # The old log is discarded, including its configuration changes.
            self._state.journal.begin_at_snapshot(header.before, header.last)
            self._state.snapshot_taken(header)
            self.job.restored = header
            self._guard.installed(header, self._clock.monotonic())
            log.info("snapshot installed", index=header.index, members=len(header.members))
        except Exception as error:  # noqa: BLE001 - a partly restored state is unusable: this member must stop
            self._fail(error)
            return
        self._wake()

    # -- shutdown

    async def until_installed(self) -> None:
        """Wait for a snapshot install in progress."""
        if self._installing is not None and not self._installing.done():
            await asyncio.wait({self._installing})

    async def settle(self) -> None:
        """Finish any snapshot in progress, unthrottled, and wait for pending reads."""
        await self.job.settle()
        if self._reading is not None:
            await asyncio.wait({self._reading})

    def close(self) -> None:
        self._executor.shutdown(wait=False)
        self._readers.shutdown(wait=False)
