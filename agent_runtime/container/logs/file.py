"""Write a container's log to size-limited, numbered files, deleting the oldest on rotation.

Files are never renamed, so rotation does not disturb a reader (`reader.py`). Output is spliced from the container's
pipe by the kernel, so if the daemon is killed, the data is either still in the pipe or in the file. Only the index
entry may be missing then, and the next daemon recreates it.
"""

import asyncio
import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

from pyswarm.agent_runtime.container.logs.compression import SUFFIX, UNFINISHED, LogCompressor
from pyswarm.agent_runtime.container.logs.format import ENTRY, STREAMS, LogChunk, decode, newlines
from pyswarm.agent_runtime.kernel import syscalls

MAX_CHUNK_BYTES = 1024 * 1024

_PEEK_BYTES = 64 * 1024
_SAMPLE_BYTES = 1024 * 1024


class ContainerLog:
    """The log in `directory`: up to `max_files` files of `max_file_bytes` each (0: one unlimited file).

    `close` ends all followers; the log can still be read. Full files are compressed in the task group
    `compression_tasks`, if one is given. If `line_overhead_bytes` is set, files are also rotated by Docker's measure of
    their size (`accounted_bytes`).
    """

    def __init__(
        self,
        directory: Path,
        *,
        max_file_bytes: int,
        max_files: int,
        line_overhead_bytes: int = 0,
        compression_tasks: asyncio.TaskGroup | None = None,
    ) -> None:
        self.directory = directory
        self._max_file_bytes = max_file_bytes
        self._max_files = max_files
        self._line_overhead_bytes = line_overhead_bytes
        self._accounted_bytes = 0
        self._is_at_line_end = True
        self._gaps: dict[str, str | None] = {}
        """By stream: why output was dropped, until the log says so."""
        self._latest_at = 0.0
        self._file: _LogFile | None = None
        self._followers: set[Callable[[], None]] = set()
        self._compressor = (
            None if compression_tasks is None else LogCompressor(lambda: _full_files(directory), compression_tasks)
        )
        self.is_closed = False

    def take(self, pipe: int, stream: str, now: float) -> int:
        """Move data from a pipe into the log, and return the number of bytes.

        Raises BlockingIOError if the pipe is empty, and OSError if the write fails, for example on a full disk. The
        unwritten data then stays in the pipe.
        """
        upcoming = peek(pipe) if self._line_overhead_bytes else b""
        with self._marking_gaps(stream, now):
            file, capacity = self._current_file()
            if upcoming:
                capacity = self._fitting_length(upcoming[:capacity])
            moved = os.splice(pipe, file.descriptor_of(stream), capacity, flags=os.SPLICE_F_NONBLOCK | os.SPLICE_F_MOVE)
            self._account(upcoming[:moved])
            file.add_entry(stream, moved, now)
        self._wake()
        return moved

    def wants_more(self, _resume: Callable[[], None], /) -> bool:
        return True

    def append(self, data: bytes, stream: str, now: float) -> None:
        """Append the container's output. Raises OSError, for example when the disk is full."""
        with self._marking_gaps(stream, now):
            self._append(data, stream, now)

    @contextmanager
    def _marking_gaps(self, stream: str, now: float) -> Iterator[None]:
        """Callers drop the output that cannot be written. Say so in the log before the stream's next output."""
        self._latest_at = now
        try:
            if stream in self._gaps:
                self._mark_gap(stream)
            yield
        except BlockingIOError:
            raise
        except OSError as error:
            self._gaps[stream] = error.strerror
            raise

    def _mark_gap(self, stream: str) -> None:
        mark = f"[pyswarm: output was dropped here: {self._gaps[stream]}]\n".encode()
        file, _ = self._current_file()
        if not file.ends_with(stream, mark):
            self._append(b"\n" + mark if stream in file.unfinished() else mark, stream, self._latest_at)
        del self._gaps[stream]

    def _append(self, data: bytes, stream: str, now: float) -> None:
        while data:
            file, capacity = self._current_file()
            written = os.write(file.descriptor_of(stream), data[: self._fitting_length(data[:capacity])])
            self._account(data[:written])
            file.add_entry(stream, written, now)
            data = data[written:]
        self._wake()

    def _fitting_length(self, data: bytes) -> int:
        if not self._line_overhead_bytes:
            return len(data)
        remaining = self._max_file_bytes - self._accounted_bytes
        return fitting_length(data, remaining_bytes=remaining, line_overhead_bytes=self._line_overhead_bytes)

    def _account(self, written: bytes) -> None:
        if self._line_overhead_bytes and written:
            self._accounted_bytes += accounted_bytes(written, self._line_overhead_bytes)
            self._is_at_line_end = written.endswith(b"\n")

    def _current_file(self) -> tuple["_LogFile", int]:
        """Return the file to write to and how much may be written at once."""
        if self._file is None:
            self.directory.mkdir(mode=0o755, exist_ok=True)
            self._file = _reopen(self.directory, max(numbers(self.directory), default=1))
            if self._line_overhead_bytes:
                self._accounted_bytes = self._file.accounted_bytes(self._line_overhead_bytes)
        size = max(self._file.size, self._accounted_bytes if self._is_at_line_end else 0)
        if self._max_file_bytes and size >= self._max_file_bytes:
            previous = self._file
            self._file = _LogFile(self.directory, previous.number + 1, previous.unfinished())
            previous.close()
            self._accounted_bytes = 0
            for old in numbers(self.directory)[: -self._max_files]:
                remove_files(self.directory, old)
            if self._compressor is not None:
                self._compressor.wake()
        if not self._max_file_bytes:
            return self._file, MAX_CHUNK_BYTES
        return self._file, min(MAX_CHUNK_BYTES, self._max_file_bytes - self._file.size)

    def close(self) -> None:
        """End the log and wake its followers."""
        for stream in list(self._gaps):
            with suppress(OSError):  # the disk is still full; the daemon's log has the loss
                self._mark_gap(stream)
        self._gaps.clear()
        self.is_closed = True
        if self._file is not None:
            self._file.close()
            self._file = None
        self._wake()

    def stop_compressing(self) -> None:
        """Stop compressing full files. A later daemon compresses the rest at its next rotation."""
        if self._compressor is not None:
            self._compressor.stop()

    def add_follower(self, wake: Callable[[], None]) -> None:
        """Call `wake` whenever the log grows, and when it is closed."""
        self._followers.add(wake)

    def remove_follower(self, wake: Callable[[], None]) -> None:
        self._followers.discard(wake)

    def _wake(self) -> None:
        for wake in self._followers:
            wake()


class _LogFile:
    """The log file being written. `continued`: the streams whose last line in the previous file is unterminated."""

    def __init__(self, directory: Path, number: int, continued: frozenset[str]) -> None:
        self.number = number
        self._directory = directory
        self._continued = set(continued)
        self._data: dict[str, int] = {}
        self._unindexed_bytes = dict.fromkeys(STREAMS, 0)
        flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        self._index = os.open(path_of(directory, number, "index"), flags, 0o600)
        self.size = os.fstat(self._index).st_size

    def descriptor_of(self, stream: str) -> int:
        """Return the descriptor of a stream's file, positioned at its end."""
        if stream not in self._data:
            # Not O_APPEND: splice does not work with it.
            flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
            self._data[stream] = os.open(path_of(self._directory, self.number, stream), flags, 0o600)
            self.size += os.lseek(self._data[stream], 0, os.SEEK_END)
        return self._data[stream]

    def add_entry(self, stream: str, length: int, now: float) -> None:
        """Write the index entry for data already in the file. On OSError, the next entry covers that data too."""
        self.size += length
        self._unindexed_bytes[stream] += length
        entry = LogChunk(now, self._unindexed_bytes[stream], stream, stream in self._continued).encode()
        if (written := os.write(self._index, entry)) < ENTRY.size:
            os.ftruncate(self._index, os.fstat(self._index).st_size - written)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.size += ENTRY.size
        self._continued.discard(stream)
        self._unindexed_bytes[stream] = 0

    def accounted_bytes(self, line_overhead_bytes: int) -> int:
        return sum(accounted_file_bytes(descriptor, line_overhead_bytes) for descriptor in self._data.values())

    def repair_index(self) -> bool:
        """Add entries for bytes that have none. Return whether all bytes that have an entry exist."""
        entries = os.pread(self._index, os.fstat(self._index).st_size, 0)
        if torn := len(entries) % ENTRY.size:
            os.ftruncate(self._index, len(entries) - torn)
            self.size -= torn
        indexed = dict.fromkeys(STREAMS, 0)
        for chunk in decode(entries):
            indexed[chunk.stream] += chunk.length
        for stream in STREAMS:
            path = path_of(self._directory, self.number, stream)
            status = os.stat(path) if path.exists() else None
            extra = (status.st_size if status else 0) - indexed[stream]
            if extra < 0:
                return False
            if status and extra:
                self.descriptor_of(stream)
                self.size -= extra  # counted both when the file was opened and when the entry is added
                self.add_entry(stream, extra, status.st_mtime)
        return True

    def ends_with(self, stream: str, data: bytes) -> bool:
        descriptor = self.descriptor_of(stream)
        return os.pread(descriptor, len(data), max(0, os.fstat(descriptor).st_size - len(data))) == data

    def unfinished(self) -> frozenset[str]:
        """Return the streams that are in the middle of a line."""
        streams = set(self._continued)
        for stream in STREAMS:
            descriptor = self.descriptor_of(stream) if path_of(self._directory, self.number, stream).exists() else None
            if descriptor is not None and (size := os.fstat(descriptor).st_size):
                streams.discard(stream)
                if os.pread(descriptor, 1, size - 1) != b"\n":
                    streams.add(stream)
        return frozenset(streams)

    def close(self) -> None:
        for descriptor in (self._index, *self._data.values()):
            os.close(descriptor)
        self._data.clear()


def _reopen(directory: Path, number: int) -> _LogFile:
    """Continue the file that a previous daemon wrote. If a host crash damaged it, leave it and start the next one."""
    file = _LogFile(directory, number, frozenset())
    try:
        is_intact = file.repair_index()
    except BaseException:
        file.close()  # the disk is full: this is retried with each chunk of output
        raise
    if is_intact:
        for stream in STREAMS:
            if path_of(directory, number, stream).exists():
                file.descriptor_of(stream)
        return file
    file.close()
    return _LogFile(directory, number + 1, frozenset())


def path_of(directory: Path, number: int, kind: str) -> Path:
    """Return the path of a log's numbered file. `kind` is a stream name or the index."""
    return directory / f"{number:06d}.{kind}"


def numbers(directory: Path) -> list[int]:
    """Return the numbers of a log's files, the oldest first."""
    try:
        return sorted(int(name[:-6]) for name in os.listdir(directory) if name.endswith(".index"))
    except FileNotFoundError:
        return []


def time_range(directory: Path) -> tuple[float, float]:
    """Return the timestamps of a log's first and last output; zeros if it has none."""
    timestamps = []
    file_numbers = numbers(directory)
    # The newest file may be empty, and the oldest may be rotated away meanwhile.
    for number in {*file_numbers[:2], *file_numbers[-2:]}:
        with suppress(FileNotFoundError), path_of(directory, number, "index").open("rb", buffering=0) as index:
            last = max(0, os.fstat(index.fileno()).st_size // ENTRY.size - 1) * ENTRY.size
            ends = (decode(os.pread(index.fileno(), ENTRY.size, position)) for position in (0, last))
            timestamps += [chunk.timestamp for end in ends for chunk in end if chunk.timestamp]
    return min(timestamps, default=0.0), max(timestamps, default=0.0)


def _full_files(directory: Path) -> list[Path]:
    """Return the uncompressed stream files other than the current ones, oldest first."""
    last = max(numbers(directory), default=0)
    name_parts = (name.partition(".") for name in os.listdir(directory))
    full = sorted((int(number), kind) for number, _, kind in name_parts if kind in STREAMS and int(number) < last)
    return [path_of(directory, number, kind) for number, kind in full]


def remove_files(directory: Path, number: int) -> None:
    stream_files = (f"{stream}{suffix}" for stream in STREAMS for suffix in ("", SUFFIX, UNFINISHED))
    for kind in (*stream_files, "index"):  # delete the index last: files without one would never be removed
        path_of(directory, number, kind).unlink(missing_ok=True)


def accounted_bytes(data: bytes, line_overhead_bytes: int) -> int:
    """Count a log file's size as Docker does, so that the same `max-size` keeps the same lines.

    Docker stores each line with its stream and timestamp, and that counts towards `max-size`. pyswarm stores only the
    output, so it adds a fixed overhead per line. As in Docker, the line that reaches the limit is the file's last.
    """
    return len(data) + newlines(data) * line_overhead_bytes


def fitting_length(data: bytes, *, remaining_bytes: int, line_overhead_bytes: int) -> int:
    """Return the length of `data` up to the end of the line that uses up `remaining_bytes`; all of it if none does."""
    if accounted_bytes(data, line_overhead_bytes) < remaining_bytes:
        return len(data)
    end, lines = 0, 0
    while end := data.find(b"\n", end) + 1:
        lines += 1
        if end + lines * line_overhead_bytes >= remaining_bytes:
            return end
    return len(data)


def accounted_file_bytes(descriptor: int, line_overhead_bytes: int) -> int:
    """Return the accounted size of a stream's file. A large file is estimated from its end, to avoid reading it."""
    size = os.fstat(descriptor).st_size
    sample = os.pread(descriptor, _SAMPLE_BYTES, max(0, size - _SAMPLE_BYTES))
    return accounted_bytes(sample, line_overhead_bytes) * size // len(sample) if sample else 0


def peek(pipe: int) -> bytes:
    """Return the first bytes in a pipe, and leave them there. Raises BlockingIOError if it is empty."""
    read_end, write_end = _scratch_pipe()
    return os.read(read_end, syscalls.tee(pipe, write_end, _PEEK_BYTES))


@cache
def _scratch_pipe() -> tuple[int, int]:
    """Return a pipe that all logs share: it is empty between calls of `peek`."""
    return os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
