"""One log's rotating files: NAME.log is the newest, then NAME.log.1, and so on. Everything here blocks.

Lines are in the order of their numbers. No file stays open between writes, so an operator may move or delete any.
"""

import os
from collections.abc import Generator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO, Final

from pyswarm.common.atomic_file import sync_directory
from pyswarm.common.audit_record import Record, parse_line
from pyswarm.common.stored_paths import path_exists

FILE_BYTES_MAX: Final = 10_000_000

READ_BYTES: Final = 64 * 1024
"""How many bytes of lines are decoded at once. This holds the GIL for about a millisecond."""

LINE_BYTES_MAX: Final = 2 * 1024 * 1024
"""No record can exceed this size, because each must fit in a Raft entry."""

Line = tuple[Record, bytes]


class LogFiles:
    """Not thread-safe, but the files that `open_all` returns may be read during later writes."""

    def __init__(self, path: Path, *, files_max: int, file_bytes_max: int = FILE_BYTES_MAX) -> None:
        self.path = path
        self._paths = [path, *(path.with_name(f"{path.name}.{age}") for age in range(1, files_max))]
        self._file_bytes_max = file_bytes_max

    def recover(self) -> int:
        """Remove a last line that a crash or a full disk has cut off. Return the last record's number, or 0."""
        with suppress(FileNotFoundError), self.path.open("r+b") as file:
            size = file.seek(0, os.SEEK_END)
            if (end := _line_start(file, size)) < size:
                file.truncate(end)
        for path in self._paths:
            with suppress(FileNotFoundError), path.open("rb") as file:
                if (record := _last_record(file)) is not None:
                    return record.number
        return 0

    def append(self, lines: Sequence[bytes]) -> None:
        """Append lines. Raises OSError, possibly after a partial write, so call `recover` before appending again."""
        data = b"".join(lines)
        try:
            size = self.path.stat().st_size
        except FileNotFoundError:
            self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            size = 0
        if size and size + len(data) > self._file_bytes_max:
            self._rotate()
        # The built-in `open` makes twice as many system calls, and each makes this thread contend for the GIL.
        descriptor = os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            while data:
                data = data[os.write(descriptor, data) :]
        finally:
            os.close(descriptor)

    def sync(self) -> None:
        with suppress(FileNotFoundError), self.path.open("rb") as file:
            os.fsync(file.fileno())
            sync_directory(self.path.parent)

    def _rotate(self) -> None:
        self.sync()
        # Shift only up to the first free name, so that a repeated attempt drops no further file.
        free = next((age for age, path in enumerate(self._paths) if not path_exists(path)), len(self._paths) - 1)
        for age in range(free, 0, -1):
            self._paths[age - 1].replace(self._paths[age])

    def open_all(self, stack: ExitStack) -> list[BinaryIO]:
        """Open the files that exist, oldest first."""
        files: list[BinaryIO] = []
        for path in reversed(self._paths):
            with suppress(FileNotFoundError):
                files.append(stack.enter_context(path.open("rb")))
        return files


def read_lines(files: Sequence[BinaryIO], *, after: int, last: int) -> Generator[list[Line], None, None]:
    """Yield the records with `after < number <= last`, in batches. Damaged lines are skipped, and so become gaps."""
    for file in files:
        _seek_near(file, after)
        while lines := file.readlines(READ_BYTES):
            records = [(record, line) for line in lines if (record := parse_line(line)) and line.endswith(b"\n")]
            yield [(record, line) for record, line in records if after < record.number <= last]


def _seek_near(file: BinaryIO, number: int) -> None:
    """Seek to a line shortly before the first record above `number`, by bisection."""
    low, high = 0, file.seek(0, os.SEEK_END)
    while high - low > 1024:
        middle = file.seek((low + high) // 2)
        file.readline(LINE_BYTES_MAX)
        record = parse_line(file.readline(LINE_BYTES_MAX))
        if record is not None and record.number <= number:
            low = middle
        else:
            high = middle
    file.seek(low)
    if low:
        file.readline(LINE_BYTES_MAX)


def _last_record(file: BinaryIO) -> Record | None:
    end = file.seek(0, os.SEEK_END)
    while end:
        start = file.seek(_line_start(file, end - 1))
        if (record := parse_line(file.readline(LINE_BYTES_MAX))) is not None:
            return record
        end = start
    return None


def _line_start(file: BinaryIO, offset: int) -> int:
    """Return the position after the last line end before `offset`, or 0."""
    while offset:
        start = file.seek(max(0, offset - 4096))
        if (position := file.read(offset - start).rfind(b"\n")) >= 0:
            return start + position + 1
        offset = start
    return 0
