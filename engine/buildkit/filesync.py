"""BuildKit's FileSync: fetch files from a client's directory, either a few small files or a build context."""

import asyncio
import stat
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from dataclasses import dataclass
from typing import Final

from pyswarm.engine.buildkit.file_listing import FileFilter, index_of, unix_mode
from pyswarm.engine.buildkit.session import Session, Stream, protocol_error
from pyswarm.engine.concurrency import run_alongside
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

LIST_BYTES_MAX: Final = 128 << 20
"""Size limit for a context's listing, including per-file overhead: about a million files with typical names."""
SMALL_BYTES_MAX: Final = 4 << 20

_FILE_BYTES: Final = 64
_BUFFERED_FILE_BYTES: Final = 512
"""The bytes counted for each file in addition to its path and link target. `_FILE_BYTES` applies to a listing that is
forwarded, and `_BUFFERED_FILE_BYTES` to a listing that is held in memory.
"""
_BATCH_BYTES: Final = 256 * 1024
_Packet = buildkit.Packet

Send = Callable[[pb.SessionReply], Awaitable[None]]


@dataclass(frozen=True)
class RemoteDirectory:
    session: Session
    name: str

    @contextmanager
    def _open_stream(self, file_filter: FileFilter) -> Iterator[Stream[buildkit.Packet]]:
        metadata, what = [("dir-name", self.name), *file_filter.headers()], f"failed to read {self.name}"
        with self.session.stream("/moby.filesync.v1.FileSync/DiffCopy", _Packet, what, metadata) as stream:
            yield stream

    async def read(self, *paths: str) -> dict[str, bytes]:
        """Read these small files, skipping any that do not exist."""
        with self._open_stream(FileFilter(only=paths)) as stream:
            files = await _read_whole_listing(stream)
            indexes = {path: index for path in paths if (index := index_of(path, files)) is not None}
            contents = {index: bytearray() for index in indexes.values()}

            async def on_data(index: int, data: bytes) -> None:
                contents[index] += data
                if len(contents[index]) > SMALL_BYTES_MAX:
                    name = files[index].path.decode(errors="replace")
                    raise InvalidArgument(f"{name} is larger than 4 MiB", remedy="Check that this is the right file.")

            await _fetch_contents(stream, list(contents), on_data)
        return {path: bytes(contents[index]) for path, index in indexes.items()}

    async def forward(
        self, file_filter: FileFilter, send: Send, requested_entries: Callable[[], Awaitable[Sequence[int]]]
    ) -> None:
        """Serve the builder's request for files. The builder checks their paths and sizes against the listing."""
        with self._open_stream(file_filter) as stream:
            indexes: Sequence[int]
            if file_filter.is_applied_by_client:
                indexes = range(await _forward_listing(_read_listing(stream), send))
            else:
                files = await _read_whole_listing(stream)
                indexes = await asyncio.to_thread(file_filter.included_indexes, files)
                await _forward_listing(_iterate([files[index] for index in indexes]), send)
            batcher = _ChunkBatcher({indexes[entry]: entry for entry in await requested_entries()}, send)
            await _fetch_contents(stream, list(batcher.entries), batcher.on_data)
            await batcher.flush()
            await send(pb.SessionReply(is_last=True))


async def _iterate(files: Sequence[buildkit.Stat]) -> AsyncGenerator[buildkit.Stat, None]:
    for file in files:
        yield file


async def _expect_packet(stream: Stream[buildkit.Packet], packet_type: int) -> buildkit.Packet:
    packet = await stream.read()
    if packet is not None and packet.type == _Packet.PACKET_ERR:
        raise FailedPrecondition(f"{stream.what}: {packet.data[:2000].decode(errors='replace')}", remedy="")
    if packet is None or packet.type != packet_type:
        raise protocol_error(f"{stream.what}: the client aborted the transfer")
    return packet


async def _read_listing(
    stream: Stream[buildkit.Packet], file_bytes: int = _FILE_BYTES
) -> AsyncGenerator[buildkit.Stat, None]:
    size = 0
    while (packet := await _expect_packet(stream, _Packet.PACKET_STAT)).HasField("stat"):
        file = packet.stat
        if (size := size + file_bytes + len(file.path) + len(file.linkname)) > LIST_BYTES_MAX:
            raise InvalidArgument(f"{stream.what}: the directory has too many files", remedy="Write a .dockerignore.")
        yield file


async def _read_whole_listing(stream: Stream[buildkit.Packet]) -> list[buildkit.Stat]:
    async with aclosing(_read_listing(stream, _BUFFERED_FILE_BYTES)) as files:
        # Copy the fields, dropping extended attributes and anything else that came with them.
        return [
            buildkit.Stat(path=file.path, mode=file.mode, size=file.size, modTime=file.modTime, linkname=file.linkname)
            async for file in files
        ]


async def _forward_listing(files: AsyncGenerator[buildkit.Stat, None], send: Send) -> int:
    """Send the listing to the builder in batches; return the number of files."""
    reply, size, count = pb.SessionReply(), 0, 0
    sizes: dict[int, int] = {}  # by path hash: some clients list a file's later hard links without a size
    async with aclosing(files):
        async for file in files:
            mode = unix_mode(file.mode)
            entry = reply.entries.add(path=file.path, mode=mode, modified_ns=file.modTime)
            if stat.S_ISLNK(mode):
                entry.link = file.linkname
            elif stat.S_ISREG(mode):
                entry.size = file.size or (sizes.get(hash(file.linkname), 0) if file.linkname else 0)
                sizes[hash(file.path)] = entry.size
            count += 1
            if (size := size + _FILE_BYTES + len(file.path) + len(file.linkname)) >= _BATCH_BYTES:
                await send(reply)
                reply, size = pb.SessionReply(), 0
    reply.is_last = True
    await send(reply)
    return count


async def _fetch_contents(
    stream: Stream[buildkit.Packet], indexes: Sequence[int], on_data: Callable[[int, bytes], Awaitable[None]]
) -> None:
    """Fetch these files, and end the stream."""
    unfinished, all_requested = set(indexes), asyncio.Event()

    async def request_files() -> None:
        for index in indexes:
            await stream.write(_Packet(type=_Packet.PACKET_REQ, ID=index))
        all_requested.set()

    async def receive() -> None:
        while unfinished:
            packet = await _expect_packet(stream, _Packet.PACKET_DATA)
            if packet.ID not in unfinished:
                raise protocol_error(f"{stream.what}: the client sent a file that was not requested")
            if data := packet.data:
                await on_data(packet.ID, data)
            else:
                unfinished.remove(packet.ID)
        # Cancelling a write would cancel the whole call.
        await all_requested.wait()

    await run_alongside(receive(), request_files)
    await stream.write(_Packet(type=_Packet.PACKET_FIN))
    await _expect_packet(stream, _Packet.PACKET_FIN)


class _ChunkBatcher:
    """Batches file data, which clients send in 32 KiB chunks, for several files at once.

    `entries` maps the client's file indexes to the builder's.
    """

    def __init__(self, entries: Mapping[int, int], send: Send) -> None:
        self.entries = entries
        self._send = send
        self._pending: dict[int, list[bytes]] = {}
        self._size = 0

    async def on_data(self, index: int, data: bytes) -> None:
        self._pending.setdefault(self.entries[index], []).append(data)
        self._size += len(data) + _FILE_BYTES
        if self._size >= _BATCH_BYTES:
            await self.flush()

    async def flush(self) -> None:
        for entry, chunks in self._pending.items():
            data = b"".join(chunks)
            for start in range(0, len(data), 2 * _BATCH_BYTES):
                await self._send(pb.SessionReply(entry=entry, data=data[start : start + 2 * _BATCH_BYTES]))
        self._pending, self._size = {}, 0
