"""PySyncObj's three snapshot hooks: write a snapshot in a thread, and load one that is already restored.

The core requests a snapshot and then polls at every tick whether it is finished. The chunks come from an immutable view
that is taken immediately, and are written off the event loop.
"""

import asyncio
from collections.abc import Callable, Iterable
from concurrent.futures import Executor
from typing import Any

from pyswarm.common.log import get_logger
from pyswarm.manager.raft.disk.snapshots import SnapshotHeader, SnapshotStore
from pyswarm.manager.raft.disk.throttle import Throttle
from pyswarm.manager.raft.guard.core import SERIALIZER_STATE, RaftNode
from pyswarm.manager.raft.port import Member

log = get_logger(__name__)


class SnapshotJob:
    def __init__(
        self,
        *,
        store: SnapshotStore,
        executor: Executor,
        chunks: Callable[[], Iterable[bytes]],
        members_at: Callable[[int], tuple[Member, ...]],
        removed_at: Callable[[int], tuple[str, ...]],
        members_now: Callable[[], tuple[Member, ...]],
        finished: Callable[[SnapshotHeader], None],
        new_throttle: Callable[[], Throttle] = Throttle,
    ) -> None:
        self._store = store
        self._executor = executor
        self._chunks = chunks
        self._members_at = members_at
        self._removed_at = removed_at
        self._members_now = members_now
        self._finished = finished
        self._writing: asyncio.Future[None] | None = None
        self._new_throttle = new_throttle
        self._throttle = new_throttle()
        self._header: SnapshotHeader | None = None
        self.restored: SnapshotHeader | None = None
        """The snapshot that the state machine was last restored from, which the core must start from."""

    @property
    def is_running(self) -> bool:
        return self._writing is not None

    def serialize(self, _path: str, data: Any) -> None:
        """Begin to write a snapshot of what is applied now."""
        last, before, _cluster = data
        members, removed = self._members_at(last[1]), self._removed_at(last[1])
        self._header = header = SnapshotHeader(tuple(before), tuple(last), members, removed)
        self._throttle = throttle = self._new_throttle()
        loop = asyncio.get_running_loop()
        self._writing = loop.run_in_executor(self._executor, self._write, header, self._chunks(), throttle)

    def _write(self, header: SnapshotHeader, chunks: Iterable[bytes], throttle: Throttle) -> None:
        throttle.begin()
        self._store.write(header, chunks, throttle.pause_if_due)

    def unthrottle(self) -> None:
        """Stop throttling the snapshot in progress, because a caller is waiting for it."""
        self._throttle.unthrottle()

    def check(self) -> int:
        """Return the serializer state. Success and failure are each reported once."""
        if self._writing is None:
            return int(SERIALIZER_STATE.NOT_SERIALIZING)
        if not self._writing.done():
            return int(SERIALIZER_STATE.SERIALIZING)
        writing, self._writing = self._writing, None
        assert self._header is not None
        error = None if writing.cancelled() else writing.exception()
        if error is not None or writing.cancelled():
            # The log goes on growing and the next attempt may succeed; a full disk stops the journal itself.
            log.error("failed to write raft snapshot", index=self._header.index, reason=str(error))
            return int(SERIALIZER_STATE.FAILED)
        log.info("raft snapshot written", index=self._header.index)
        self._finished(self._header)
        return int(SERIALIZER_STATE.SUCCESS)

    def deserialize(self, _path: str) -> tuple[Any, Any, set[RaftNode]]:
        """Return the core's starting point; the state machine has already been restored to it."""
        header = self.restored
        assert header is not None, "the core loads only a snapshot that was restored"
        return header.last, header.before, {RaftNode(m) for m in self._members_now()}

    async def settle(self) -> None:
        """Wait for a snapshot in progress. A failure no longer matters, but is still logged."""
        self.unthrottle()
        writing = self._writing
        if writing is not None:
            await asyncio.wait({writing})
            if not writing.cancelled() and (error := writing.exception()) is not None:
                log.warning("failed to write raft snapshot", reason=str(error))
