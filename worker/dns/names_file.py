"""The names file, through which the worker feeds `pyswarm-names`: a snapshot followed by changes (records.py).

The worker appends, and occasionally replaces the file with a compacted one. The server checks it before each query, so
the two need no other communication, and either keeps working without the other. It is never synced, since it does not
outlive a reboot.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from pyswarm.common.atomic_file import Sync, open_atomic
from pyswarm.common.log import get_logger
from pyswarm.worker.dns import records
from pyswarm.worker.dns.records import Header, Record
from pyswarm.worker.dns.zone import Zone

log = get_logger(__name__)

SLACK_BYTES = 64 * 1024
"""The file is compacted when the appended changes exceed the size of the initial snapshot by this much."""


class Writer:
    """`all_records` returns the records of a complete snapshot."""

    def __init__(self, path: Path, all_records: Callable[[], Iterable[Record]]) -> None:
        self._path = path
        self._temporary = path.with_suffix(".new")
        self._all_records = all_records
        self._file: BinaryIO | None = None
        self._id = ""
        self._bytes_until_compaction = 0

    def append(self, changes: Iterable[Record]) -> None:
        """Append changes to the file. Raises OSError; the next call then writes what was missed."""
        if self._file is None or not os.fstat(self._file.fileno()).st_nlink:
            self.replace()
            return
        lines = records.to_lines(changes)
        file, self._file = self._file, None
        try:
            file.write(lines)
            file.flush()
        except OSError:
            file.close()  # the file may end in a partial line
            raise
        self._file = file
        self._bytes_until_compaction -= len(lines)
        if self._bytes_until_compaction < 0:
            self.replace(continues=self._id)

    def replace(self, *, continues: str = "") -> None:
        self.close()
        lines = records.to_lines(self._all_records())
        self._id, self._bytes_until_compaction = os.urandom(8).hex(), len(lines) + SLACK_BYTES
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with open_atomic(self._path, sync=Sync.NONE, mode=0o600, temporary=self._temporary) as file:
            file.write(records.to_lines([Header(records.VERSION, self._id, continues, len(lines))]) + lines)
        self._file = self._path.open("ab")

    def remove(self) -> None:
        self.close()
        self._temporary.unlink(missing_ok=True)
        self._path.unlink(missing_ok=True)

    def close(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            file.close()


class Reader:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._file: BinaryIO | None = None
        self._id = ""
        self._read_bytes = 0
        self._zone = Zone()

    def zone(self) -> Zone:
        """Return the current zone; this costs one system call if the file is unchanged."""
        if self._file is not None:
            stat = os.fstat(self._file.fileno())
            if stat.st_size != self._read_bytes:
                self._read_appended(self._file)
            if stat.st_nlink:
                return self._zone
        self._open()
        return self._zone

    def close(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            file.close()

    def _open(self) -> None:
        self.close()
        try:
            self._file = self._path.open("rb")
        except FileNotFoundError:
            self._id, self._zone = "", Zone()
            return
        header = next(_records(self._file), None)
        if not isinstance(header, Header) or header.version != records.VERSION:
            log.error("the names file is corrupt or has an unsupported version; restart pyswarmd", file=self._path)
            self._id, self._read_bytes = "", self._file.seek(0, os.SEEK_END)
            return
        if self._id and header.continues == self._id:
            self._file.seek(header.snapshot_bytes, os.SEEK_CUR)
        else:
            self._zone = Zone()
        self._id = header.id
        self._read_appended(self._file)

    def _read_appended(self, file: BinaryIO) -> None:
        for record in _records(file) if self._id else ():
            try:
                self._zone.apply(record)
            except (ValueError, KeyError, TypeError, AttributeError) as error:
                log.warning("skipping an invalid record in the names file", record=record, reason=repr(error))
        self._read_bytes = file.tell()


def registered_clients(path: Path) -> dict[str, records.ClientRegistration]:
    """Return the containers that a previous worker registered as DNS clients, by id."""
    clients: dict[str, records.ClientRegistration] = {}
    if path.exists():
        with path.open("rb") as file:
            for record in _records(file):
                if isinstance(record, records.ClientRegistration):
                    clients[record.container_id] = record
                elif isinstance(record, records.ClientRemoval):
                    clients.pop(record.container_id, None)
    return clients


def _records(file: BinaryIO) -> Iterator[Record]:
    """Yield the records from the current position, and stop before a line that is still being written."""
    while line := file.readline():
        if not line.endswith(b"\n"):
            file.seek(-len(line), os.SEEK_CUR)
            return
        try:
            yield records.from_line(line)
        except ValueError as error:
            log.warning("skipping a corrupt line in the names file", reason=error)
