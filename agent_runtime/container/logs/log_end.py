"""Copy the end of a log that is no longer written, for an archive that has no room for all of it."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from pyswarm.agent_runtime.container.logs.compression import open_stream_file
from pyswarm.agent_runtime.container.logs.file import numbers, path_of
from pyswarm.agent_runtime.container.logs.format import ENTRY, STREAMS, LogChunk, decode, lengths

_INDEX_BLOCK_BYTES: Final = 4096 * ENTRY.size


def copy_end(source: Path, destination: Path, max_bytes: int) -> None:
    """Write the last whole lines into a new directory, with at most `max_bytes` in its files. Raises OSError."""
    pieces: list[tuple[LogChunk, bytes]] = []
    room_bytes = max_bytes - ENTRY.size
    for chunk, data in _chunks_backwards(source):
        if len(data) > room_bytes:
            pieces.append((chunk._replace(continues=True), data[len(data) - max(room_bytes, 0) :]))
            break
        pieces.append((chunk, data))
        room_bytes -= len(data) + ENTRY.size

    destination.mkdir()
    with ExitStack() as stack:
        files = {kind: stack.enter_context(path_of(destination, 1, kind).open("wb")) for kind in (*STREAMS, "index")}
        for chunk, data in reversed(pieces):
            is_first = not files[chunk.stream].tell()
            if whole := data.partition(b"\n")[2] if is_first and chunk.continues else data:
                files[chunk.stream].write(whole)
                files["index"].write(LogChunk(chunk.timestamp, len(whole), chunk.stream).encode())


def _chunks_backwards(directory: Path) -> Iterator[tuple[LogChunk, bytes]]:
    """Yield each chunk with its data, the last first. Each that begins in the middle of a line has `continues`."""
    for number in reversed(numbers(directory)):
        with ExitStack() as stack:
            index = stack.enter_context(path_of(directory, number, "index").open("rb"))
            offsets, block_starts = Counter[str](), list[int]()
            while block := index.read(_INDEX_BLOCK_BYTES):
                block_starts.append(index.tell() - len(block))
                offsets.update(lengths(block[: len(block) - len(block) % ENTRY.size]))
            files = {
                stream: stack.enter_context(closing(open_stream_file(path_of(directory, number, stream))))
                for stream in +offsets
            }

            for start in reversed(block_starts):
                index.seek(start)
                for chunk in reversed([each for each in decode(index.read(_INDEX_BLOCK_BYTES)) if each.length]):
                    offsets[chunk.stream] -= chunk.length
                    file, offset = files[chunk.stream], offsets[chunk.stream]
                    continues = file.read(1, offset - 1) != b"\n" if offset else chunk.continues
                    yield chunk._replace(continues=continues), file.read(chunk.length, offset)
