"""Write the logs that another node hands over into this node's archive.

They arrive as lines and are written anew, so nothing that the other node sends becomes a path or an index entry.
"""

import hashlib
import math
import os
from collections.abc import AsyncIterator, Sequence
from functools import partial
from pathlib import Path

from pyswarm.agent_runtime.container.logs.archive import LogArchive, eviction_until
from pyswarm.agent_runtime.container.logs.file import path_of, remove_files, time_range
from pyswarm.agent_runtime.container.logs.format import STREAMS, LogChunk
from pyswarm.agent_runtime.container.logs.retention import ArchivedLog, LogOwner
from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.rules.tasks.log_search import FOREIGN_LOG_PREFIX
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1.types_pb2 import LogLines


async def import_logs(archive: LogArchive, messages: AsyncIterator[pb.LogMessage], *, now: float) -> None:
    """Keep every log that has arrived in full, even if the stream breaks. Raises FailedPrecondition."""
    incoming: _IncomingLog | None = None
    try:
        await archive.contents()  # it erases unfinished directories when it first lists them
        archive.root.mkdir(mode=0o700, exist_ok=True)
        async for message in messages:
            if message.gap.kind == pb.LogGap.EVICTED:
                await archive.note_evictions([eviction_until(_owner(message.source), min(now, message.gap.until))])
            elif message.HasField("source") and not message.HasField("gap"):
                if incoming is not None:
                    await incoming.finish(now)
                incoming = _IncomingLog(archive, _owner(message.source))
            elif incoming is not None:
                await incoming.add(message)
        if incoming is not None:
            await incoming.finish(now)
    except OSError as error:
        raise FailedPrecondition(
            f"failed to store another node's logs in {archive.root}: {error.strerror}", remedy="Free disk space there."
        ) from error
    finally:
        if incoming is not None and os.path.exists(incoming.directory):
            await run_to_completion(partial(remove_tree, str(incoming.directory)))


def _owner(source: pb.LogSource) -> LogOwner:
    return LogOwner(**{field: getattr(source, field) for field in LogOwner.__struct_fields__})


class _IncomingLog:
    def __init__(self, archive: LogArchive, owner: LogOwner) -> None:
        self._archive = archive
        self._owner = owner
        self.directory = archive.root / f".new-{os.urandom(8).hex()}"
        self.directory.mkdir()
        self._number = 1
        self._file_bytes = 0
        self._file_bytes_max = archive.max_bytes() // 2
        """A log that exceeds the archive's budget keeps its last two files."""
        self._has_lines = False
        self._is_shortened = False

    async def add(self, message: pb.LogMessage) -> None:
        if message.gap.kind == pb.LogGap.ROTATED and not self._has_lines:
            self._number = 2  # as after a rotation
        chunks = [chunk for chunk in message.pieces if chunk.stream in STREAMS and math.isfinite(chunk.timestamp)]
        if not chunks:
            return

        if self._file_bytes > self._file_bytes_max:
            self._is_shortened |= path_of(self.directory, self._number - 1, "index").exists()
            await run_to_completion(partial(remove_files, self.directory, self._number - 1))
            self._number, self._file_bytes = self._number + 1, 0
        self._has_lines = True
        self._file_bytes += message.ByteSize()
        await run_to_completion(partial(_append, self.directory, self._number, chunks))

    async def finish(self, now: float) -> None:
        if self._is_shortened:
            await self._archive.note_evictions([eviction_until(self._owner, min(now, time_range(self.directory)[0]))])
        if not self._has_lines:
            await run_to_completion(partial(remove_tree, str(self.directory)))
            return

        # A node that tries again replaces its first copy.
        key = "/".join((self._owner.node_id, self._owner.task_id, self._owner.container))
        name = FOREIGN_LOG_PREFIX + hashlib.sha256(key.encode()).hexdigest()[:32]
        logs, _ = await self._archive.contents()
        await self._archive.erase({each.name for each in logs if each.name.startswith(name)})
        self._archive.add(self.directory, name, ArchivedLog(self._owner, now))


def _append(directory: Path, number: int, chunks: Sequence[LogLines]) -> None:
    for stream in STREAMS:
        if data := b"".join(chunk.data + b"\n" for chunk in chunks if chunk.stream == stream):
            with path_of(directory, number, stream).open("ab") as file:
                file.write(data)
    with path_of(directory, number, "index").open("ab") as index:
        index.write(b"".join(LogChunk(chunk.timestamp, len(chunk.data) + 1, chunk.stream).encode() for chunk in chunks))
