"""The journal of standalone containers: one file each, persisted across worker restarts and reboots.

Each line is a JSON object with the format's `version`. The first describes the whole container; each further one has
its state (`standing`), and its `spec` if that changed. A line survives a process crash once it is written, and a power
failure once `sync` has returned. A file that has grown is compacted through a temporary file. The file of a removed
container is deleted, with any passwords in its environment.
"""

import asyncio
import os
from pathlib import Path

from msgspec import Struct, field, json

from pyswarm.common.atomic_file import Sync, open_atomic, sync_directory
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import list_matching
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.worker.standalone.lifecycle import LifecycleState

log = get_logger(__name__)

VERSION = 1

LINES_MAX = 100
"""A file with this many lines is compacted."""


class ContainerRecord(Struct, frozen=True):
    id: str
    hostname: str
    spec: StandaloneSpec
    state: LifecycleState = LifecycleState()


class _Version(Struct):
    version: int


class _Line(Struct, omit_defaults=True):
    version: int
    state: LifecycleState = field(name="standing")
    spec: StandaloneSpec | None = None
    hostname: str = ""


class Journal:
    """The files `<id>.log` in `directory`, which is created with the first one."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._written: dict[str, tuple[StandaloneSpec, int]] = {}
        """Maps each id to the spec in its file and the number of lines."""

    def load(self) -> list[ContainerRecord]:
        """Return every container, sorted by id. An unreadable file is logged and left in place."""
        records = []
        for path in sorted(list_matching(self.directory, "*.log")):
            lines = path.read_bytes().split(b"\n")
            if (record := _read(path, lines)) is not None:
                self._written[record.id] = (record.spec, len(lines))
                records.append(record)
        return records

    def write(self, record: ContainerRecord) -> None:
        """Persist a container. Raises OSError if the write fails; the journal then keeps the previous version."""
        spec, lines = self._written.get(record.id, (None, 0))
        if spec is None:
            self.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        full_line = _Line(VERSION, record.state, record.spec, record.hostname)
        if lines < LINES_MAX:
            line = _Line(VERSION, record.state) if spec is record.spec else full_line
            _append(f"{self.directory}/{record.id}.log", line)
        else:
            self._compact(self._path(record.id), full_line)
        self._written[record.id] = (record.spec, lines + 1 if lines < LINES_MAX else 1)

    async def sync(self, container_id: str) -> None:
        """Wait until a container's journal is on disk. Raises OSError."""
        await asyncio.to_thread(self._sync, self._path(container_id))

    def remove(self, container_id: str) -> None:
        """Delete a container's file. If it survives, the next worker sees that the runtime has no such container."""
        self._written.pop(container_id, None)
        try:
            self._path(container_id).unlink(missing_ok=True)
        except OSError as error:
            log.warning("failed to delete a removed container's journal", container=container_id, reason=error)

    def _path(self, container_id: str) -> Path:
        return self.directory / f"{container_id}.log"

    def _sync(self, path: Path) -> None:
        with path.open("rb") as file:
            os.fdatasync(file.fileno())
        for directory in (self.directory, self.directory.parent, self.directory.parent.parent):
            sync_directory(directory)

    def _compact(self, path: Path, full_line: _Line) -> None:
        with open_atomic(path, sync=Sync.CONTENT, mode=0o600, temporary=path.with_suffix(".new")) as file:
            file.write(b"\n" + json.encode(full_line))


def _append(path: str, line: _Line) -> None:
    # The newline comes first, so that a line truncated by a full disk does not corrupt the next.
    data = b"\n" + json.encode(line)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
    try:
        while data:
            data = data[os.write(descriptor, data) :]
    finally:
        os.close(descriptor)


def _read(path: Path, lines: list[bytes]) -> ContainerRecord | None:
    record: ContainerRecord | None = None
    for text in filter(None, lines):
        try:
            if (version := json.decode(text, type=_Version).version) > VERSION:
                log.error(
                    "ignoring a container whose journal was written by a newer pyswarm", file=path, version=version
                )
                return None
            line = json.decode(text, type=_Line)
        except ValueError as error:
            log.error("skipping a corrupt journal line", file=path, error=error)
            continue
        if line.spec is not None:
            record = ContainerRecord(path.stem, line.hostname, line.spec, line.state)
        elif record is not None:
            record = ContainerRecord(record.id, record.hostname, record.spec, line.state)
    if not any(text.strip(b"\0") for text in lines):
        path.unlink()  # the power failed before its first line reached the disk
    return record
