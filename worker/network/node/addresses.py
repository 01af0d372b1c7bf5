"""Persist each task's bridge address and attachment options across restarts of this process.

Each change appends a line: rewriting and renaming the file forces a flush, which takes longer than attaching the task.
The file is never synced, since a machine crash destroys the tasks' namespaces too.

A line is a JSON object of addresses by task id, with null for a removed task. A task with non-default options has a
pair instead: the address, which may be "", and the `AttachOptions`. Standalone containers have their own files.
"""

import errno
import os
from pathlib import Path

import msgspec

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import path_exists
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.worker.network.host.joining import DEFAULT_OPTIONS, AttachOptions

log = get_logger(__name__)

LINES_MAX = 10_000
"""The file is compacted after this many changes."""

_Entry = str | tuple[str, AttachOptions]


class Addresses:
    """Maps task ids to addresses in `held`, and persists them to a file if the node is in a cluster."""

    def __init__(self, file: Path | None) -> None:
        self._path = file
        self._file = -1
        self._lines = 0
        self._entries = _read(file) if file is not None else {}
        self.held = {id: entry if isinstance(entry, str) else entry[0] for id, entry in self._entries.items()}
        if file is None:
            return
        file.parent.mkdir(parents=True, exist_ok=True)
        try:
            self._file = self._compact()
        except OSError as error:
            log.warning("failed to compact the address file; appending to it", file=file, reason=error)
            self._file = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)

    def options_of(self, task_id: str) -> AttachOptions:
        """Return a task's attachment options, or the defaults for an unknown task."""
        entry = self._entries.get(task_id, "")
        return DEFAULT_OPTIONS if isinstance(entry, str) else entry[1]

    def assign(self, task_id: str, address: str, options: AttachOptions = DEFAULT_OPTIONS) -> None:
        """Raises OSError if the write fails; the address is then not assigned."""
        entry = address if options == DEFAULT_OPTIONS else (address, options)
        self._append(task_id, entry)
        self.held[task_id], self._entries[task_id] = address, entry

    def release(self, task_id: str) -> None:
        """If the write fails, the next process releases the address when it finds that the task is gone."""
        if self.held.pop(task_id, None) is not None:
            del self._entries[task_id]
            try:
                self._append(task_id, None)
            except OSError as error:
                log.warning("failed to record a released address", task=task_id, reason=error)

    def close(self) -> None:
        if self._file >= 0:
            os.close(self._file)

    def remove(self) -> None:
        """Delete the file, when the node leaves its cluster."""
        path, self._path = self._path, None
        if path is not None:
            path.unlink(missing_ok=True)

    def _append(self, task_id: str, entry: _Entry | None) -> None:
        if self._path is None or is_standalone_id(task_id):
            return
        if self._lines >= LINES_MAX:
            old, self._file, self._lines = self._file, self._compact(), 0
            os.close(old)
        # The newline comes first, so that a line truncated by a full disk does not corrupt the next.
        line = b"\n" + msgspec.json.encode({task_id: entry})
        if os.write(self._file, line) < len(line):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self._path))
        self._lines += 1

    def _compact(self) -> int:
        assert self._path is not None, "compaction requires a file"
        entries = {id: entry for id, entry in self._entries.items() if not is_standalone_id(id)}
        atomic_write(self._path, msgspec.json.encode(entries), sync=Sync.NONE)
        return os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)


def _read(file: Path) -> dict[str, _Entry]:
    """Return the entries by task id. A corrupt line, torn by a power cut, is logged and skipped."""
    entries: dict[str, _Entry | None] = {}
    if not path_exists(file):
        return {}
    for number, line in enumerate(file.read_text(errors="replace").splitlines(), start=1):
        try:
            entries |= msgspec.json.decode(line, type=dict[str, _Entry | None]) if line else {}
        except msgspec.DecodeError as error:
            log.warning("skipping a corrupt line in the address file", file=file, line=number, error=error)
    return {task_id: entry for task_id, entry in entries.items() if entry is not None}
