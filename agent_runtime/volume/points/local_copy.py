"""Build one volume's copy for a restore point, within its limits of size and disk space. Blocking.

   <copies>/<id>/file-versions   which versions of the volume's files the copy has, and in which boot

A power failure can keep a write and lose its ctime, so the versions count only until the next boot.
"""

import os
import shutil
import stat
import threading
import time
from concurrent.futures import CancelledError
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.kernel.syscalls import syncfs
from pyswarm.agent_runtime.volume import DATA, MERGE_STATE
from pyswarm.agent_runtime.volume.backup.changed_files import TIMESTAMP_LAG_SECONDS, can_track_changes
from pyswarm.agent_runtime.volume.points.mirror import Base, FileVersions, Mirror, file_versions, walk
from pyswarm.common.clock import SYSTEM_CLOCK, wall_offset
from pyswarm.common.node.instance import boot_id
from pyswarm.common.node.probes.resource_pressure import RESERVE_CLEAR_FACTOR, reserve_bytes
from pyswarm.common.specs.storage.restore_points import too_large
from pyswarm.common.values import human
from pyswarm.proto.errors import DISK_FULL_REMEDY, ResourceExhausted

BYTES_PER_FILE: Final = 64 << 10
"""A file counts as at least this large towards the limit, because copying it takes as long."""

_VERSIONS: Final = "file-versions"
_SPACE_CHECK_BYTES: Final = 16 << 20


class LocalCopy:
    """Copies the directory `source` into the staging directory `data`. Methods raise OSError and SwarmError."""

    def __init__(self, source: Path, data: Path, *, earlier_copy: Path | None, cancelled: threading.Event) -> None:
        self._source = source
        self._data = data
        self._cancelled = cancelled
        self._unchecked_bytes = 0
        self._wall_offset = wall_offset(SYSTEM_CLOCK)
        versions = {} if earlier_copy is None else _read_versions(earlier_copy)
        self._base = Base(earlier_copy / DATA, versions) if earlier_copy is not None and versions else None
        self._mirror = Mirror(source, data, self._base, self._check)

    def admit(self, limit_bytes: int, *, promised_bytes: int) -> int:
        """Return the space that the copy needs. The disk must also have room for a restore, and for other copies."""
        size_bytes = new_bytes = effort_bytes = 0
        shared = self._base.versions if self._base is not None else {}
        for path, status in walk(self._source):
            self._check(0)
            allocated_bytes = status.st_blocks * 512
            size_bytes += allocated_bytes
            if stat.S_ISDIR(status.st_mode) or shared.get(path) != (status.st_ino, status.st_ctime_ns):
                new_bytes += allocated_bytes
            effort_bytes += max(allocated_bytes, BYTES_PER_FILE)
            if 0 < limit_bytes < effort_bytes:
                raise ResourceExhausted(too_large(limit_bytes, has_many_files=size_bytes <= limit_bytes))
        self._check_space(promised_bytes + new_bytes + (size_bytes if limit_bytes else 0))
        return new_bytes

    def note_quiet_moment(self) -> None:
        """Call while no write is in progress. After `flush`, any later write changes the ctime of an older file."""
        if can_track_changes(self._source):
            self._mirror.settled_before_ns = time.time_ns() - int(TIMESTAMP_LAG_SECONDS * 1e9)

    def flush(self) -> None:
        with directory_descriptor(self._source) as descriptor:
            syncfs(descriptor)

    def copy_changes(self) -> None:
        if wall_offset(SYSTEM_CLOCK) < self._wall_offset - TIMESTAMP_LAG_SECONDS / 2:  # the clock was set back
            self._mirror.settled_before_ns, self._mirror.versions = 0, {}
        self._mirror.run_pass()

    def copy_merge_state(self, volume_directory: Path) -> None:
        with suppress(FileNotFoundError):
            shutil.copy(volume_directory / MERGE_STATE, self._data.with_name(MERGE_STATE))

    def record_versions(self, *, is_unmounted: bool) -> None:
        """While no container has the source mounted, none of its files can change and keep its ctime."""
        is_exact = is_unmounted and can_track_changes(self._source)
        versions = file_versions(self._source) if is_exact else self._mirror.versions
        self._data.with_name(_VERSIONS).write_bytes(msgspec.msgpack.encode((boot_id(), versions)))

    def _check(self, added_bytes: int) -> None:
        if self._cancelled.is_set():
            raise CancelledError
        self._unchecked_bytes += added_bytes
        if self._unchecked_bytes >= _SPACE_CHECK_BYTES:
            self._unchecked_bytes = 0
            self._check_space(added_bytes)

    def _check_space(self, needed_bytes: int) -> None:
        """Stay above the level at which the node is short of space, and the leader would discard its points."""
        disk = shutil.disk_usage(self._data)
        spare_bytes = max(0, disk.free - int(reserve_bytes(disk.total) * RESERVE_CLEAR_FACTOR))
        if spare_bytes <= needed_bytes:
            raise ResourceExhausted(
                f"its node has too little disk space: {human.size(needed_bytes)} needed, "
                f"{human.size(spare_bytes)} to spare",
                remedy=DISK_FULL_REMEDY,
            )
        inodes = os.statvfs(self._data)
        if inodes.f_ffree < inodes.f_files // 10:
            raise ResourceExhausted("its node's disk has too few inodes left", remedy=DISK_FULL_REMEDY)


def is_unchanged(source: Path, copy: Path) -> bool:
    """Whether a volume is certain to still have the files of a copy. Raises OSError."""
    versions = _read_versions(copy)
    return bool(versions) and versions == file_versions(source) and _directories(source) == _directories(copy / DATA)


def _directories(root: Path) -> dict[bytes, tuple[int, int, int]]:
    entries = ((path, status) for path, status in walk(root) if stat.S_ISDIR(status.st_mode))
    return {path: (s.st_mode, s.st_uid, s.st_gid) for path, s in ((b".", root.stat()), *entries)}


def _read_versions(copy: Path) -> FileVersions:
    try:
        content = (copy / _VERSIONS).read_bytes()
    except FileNotFoundError:
        return {}
    written_in, versions = msgspec.msgpack.decode(content, type=tuple[str, dict[bytes, tuple[int, int]]])
    return versions if written_in == boot_id() else {}
