"""Make the change times in a btrfs snapshot reliable, so that restic may skip the files that seem unchanged. Blocking.

A snapshot flushes and write-protects mapped pages, so any write that begins after it sets the file's ctime. That leaves
writes that were in progress, or that fall into the same clock tick: Git calls such files racily clean.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyswarm.agent_runtime.kernel import btrfs

WRITE_SECONDS_MAX: Final = 60.0
"""How long before a snapshot a write may have begun and still be incomplete in it."""


def mark_recent_files(snapshot: Path, taken_after: float) -> None:
    """Give recently changed files a new ctime in the snapshot only, so that the next backup reads them again."""
    btrfs.set_limit(snapshot, 0)  # it inherited the volume's limit, which may be exhausted
    btrfs.set_read_only(snapshot, False)
    pending = [str(snapshot)]
    while pending:
        with os.scandir(pending.pop()) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                elif entry.is_file(follow_symlinks=False) and entry.stat().st_ctime > taken_after - WRITE_SECONDS_MAX:
                    _renew_change_time(entry.path, entry.stat())


def _renew_change_time(path: str, status: os.stat_result) -> None:
    # Only immutable and append-only files refuse this. Their content cannot change unless their size does.
    with suppress(PermissionError):
        while os.lstat(path).st_ctime_ns == status.st_ctime_ns:
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
