"""Persist the node's network views across worker restarts, so that it keeps serving with no manager reachable.

A line of JSON is appended for each update. The file begins with a complete snapshot, and is compacted through a
temporary file when the updates outgrow the snapshot. It is never synced: a machine crash ends the containers too.
"""

from collections.abc import Sequence
from pathlib import Path

from msgspec import json

from pyswarm.common.atomic_file import Sync, open_atomic
from pyswarm.common.log import get_logger
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.network.model.views import Views, apply_updates, as_update

log = get_logger(__name__)

GARBAGE_BYTES_MIN = 256 * 1024
"""How much may be appended before compaction; more if the snapshot is longer."""


class ViewFile:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._bytes_until_compaction = 0
        """How much may still be appended; 0 if another process began the file, or if an append failed."""

    def read(self) -> Views:
        """Return the views up to the first damaged line: later lines depend on it."""
        try:
            lines = self._path.read_bytes().splitlines()
        except FileNotFoundError:
            return Views()
        updates: list[NetworkUpdate] = []
        decoder = json.Decoder(NetworkUpdate)
        for number, line in enumerate(lines, start=1):
            try:
                updates.append(decoder.decode(line))
            except ValueError as error:
                log.warning(
                    "ignoring the network views file from its first corrupt line on",
                    file=self._path,
                    line=number,
                    error=error,
                )
                break
        views, _ = apply_updates(Views(), updates)
        return views

    def add(self, updates: Sequence[NetworkUpdate], views: Views) -> None:
        """Store the updates that led to `views`. A failed write is only logged, and the node keeps serving."""
        lines = json.Encoder().encode_lines(updates)
        try:
            if len(lines) > self._bytes_until_compaction:
                self._compact(views)
            else:
                with self._path.open("ab") as file:
                    file.write(lines)
                self._bytes_until_compaction -= len(lines)
        except OSError as error:
            self._bytes_until_compaction = 0
            log.warning("failed to store the node's network views", file=self._path, reason=error)

    def remove(self) -> None:
        for path in (self._path, self._temporary):
            path.unlink(missing_ok=True)

    @property
    def _temporary(self) -> Path:
        return self._path.with_suffix(".new")

    def _compact(self, views: Views) -> None:
        snapshot = json.encode(as_update(views)) + b"\n"
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with open_atomic(self._path, sync=Sync.NONE, temporary=self._temporary) as file:
            file.write(snapshot)
        self._bytes_until_compaction = max(GARBAGE_BYTES_MIN, len(snapshot))
