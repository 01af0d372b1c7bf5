"""The send queue of one relayed stream. Queued data is coalesced into one message."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from typing import Final

from pyswarm.common.rpc.relay import CHUNK_BYTES
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2

_MESSAGES_MAX: Final = 256


class Outbox:
    """Holds about one chunk; beyond that, `put` blocks."""

    def __init__(self) -> None:
        self._queue: deque[tuple[str, bytes] | pb.RelayOutput] = deque()
        """Data with its field's name, or any other message."""
        self._queued_bytes = 0
        self._has_messages = asyncio.Event()
        self._has_room = asyncio.Event()
        self._is_closed = False

    async def put(self, message: pb.RelayOutput) -> None:
        await self._wait_for_room()
        self._queue.append(message)
        self._has_messages.set()

    async def put_data(self, field: str, data: bytes) -> None:
        """`field` is "stdout", "stderr" or "data"."""
        for start in range(0, len(data), CHUNK_BYTES):
            await self._wait_for_room()
            chunk = data[start : start + CHUNK_BYTES]
            self._queue.append((field, chunk))
            self._queued_bytes += len(chunk)
            self._has_messages.set()

    def close(self, *, last: pb.RelayOutput | None = None) -> None:
        """End `messages` after the queued ones and `last`. Never blocks."""
        if last is not None:
            self._queue.append(last)
        self._is_closed = True
        self._has_messages.set()

    async def messages(self) -> AsyncIterator[pb.RelayOutput]:
        while self._queue or not self._is_closed:
            if self._queue:
                yield self._take()
            else:
                self._has_messages.clear()
                await self._has_messages.wait()

    async def _wait_for_room(self) -> None:
        while self._queued_bytes >= CHUNK_BYTES or len(self._queue) >= _MESSAGES_MAX:
            self._has_room.clear()
            await self._has_room.wait()

    def _take(self) -> pb.RelayOutput:
        self._has_room.set()
        first = self._queue.popleft()
        if not isinstance(first, tuple):
            return self._with_queued_build_outputs(first) if first.HasField("build") else first
        field, parts, size = first[0], [first[1]], len(first[1])
        while self._queue and isinstance(item := self._queue[0], tuple):
            if item[0] != field or size + len(item[1]) > CHUNK_BYTES:
                break
            self._queue.popleft()
            parts.append(item[1])
            size += len(item[1])
        self._queued_bytes -= size
        return _data_message(field, b"".join(parts))

    def _with_queued_build_outputs(self, batch: pb.RelayOutput) -> pb.RelayOutput:
        size = batch.ByteSize()
        while self._queue and not isinstance(item := self._queue[0], tuple) and item.HasField("build"):
            if (size := size + item.ByteSize()) > CHUNK_BYTES:
                break
            batch.MergeFrom(item)
            self._queue.popleft()
        return batch


def _data_message(field: str, data: bytes) -> pb.RelayOutput:
    if field == "data":
        return pb.RelayOutput(data=data)
    output = runtime_pb2.ExecOutput(stdout=data) if field == "stdout" else runtime_pb2.ExecOutput(stderr=data)
    return pb.RelayOutput(output=output)
