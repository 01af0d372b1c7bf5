"""The state of one Solve request, shared by the Control/Solve, Control/Status and LLBBridge calls of a client."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Final

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

_QUEUE_SIZE: Final = 64
_BATCH_BYTES: Final = 1 << 20


class Job:
    def __init__(self, request: buildkit.SolveRequest) -> None:
        self.request = request
        self.result = pb.BuildResult()
        self.failure: bytes | None = None
        """The serialized error with which the client ended the job."""
        self.ended = asyncio.Event()
        self._updates: asyncio.Queue[buildkit.StatusResponse] = asyncio.Queue(_QUEUE_SIZE)
        self._changed = asyncio.Event()
        self._has_reader = False

    async def publish(self, progress: buildkit.StatusResponse) -> None:
        """Queue a progress update, waiting if the Status reader is slow. Without a reader, drop it if the queue is
        full.
        """
        if self._has_reader or not self._updates.full():
            await self._updates.put(progress)
            self._changed.set()

    def end(self) -> None:
        self.ended.set()
        self._changed.set()

    async def raise_when_ended(self) -> None:
        """Raise once the job has ended. Running this alongside the build cancels the build at that point."""
        await self.ended.wait()
        raise FailedPrecondition("the build was canceled", remedy="")

    async def follow(self) -> AsyncGenerator[buildkit.StatusResponse, None]:
        """Yield progress until the job ends, merging the queued updates into batches."""
        self._has_reader = True
        try:
            while not (self.ended.is_set() and self._updates.empty()):
                await self._changed.wait()
                batch, size = buildkit.StatusResponse(), 0
                while not self._updates.empty() and size < _BATCH_BYTES:
                    batch.MergeFrom(update := self._updates.get_nowait())
                    size += update.ByteSize()
                if self._updates.empty() and not self.ended.is_set():
                    self._changed.clear()
                if size:
                    yield batch
        finally:
            self._has_reader = False
            while not self._updates.empty():
                self._updates.get_nowait()
