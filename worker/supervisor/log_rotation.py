"""Rotate the daemons' log files while they run, so that they do not fill the disk.

This is logrotate's `copytruncate`: a log that is too large is copied over the previous copy, then truncated. It is not
renamed, because the daemon holds it open, and would write to the old file forever.
All daemons open it for appending, so they continue at its start. A line written between copy and truncation is lost.
"""

import asyncio
import os
import shutil
from pathlib import Path

from pyswarm.common.log import get_logger

log = get_logger(__name__)

BYTES_MAX = 10 * 1024 * 1024
CHECK_SECONDS = 10.0


async def rotate_logs(directory: Path) -> None:
    """Check every log in the directory periodically. Runs until cancelled."""
    while True:
        for file in directory.glob("*.log"):
            try:
                rotate_if_large(file)
            except OSError as error:
                log.warning("failed to rotate a log", file=file, reason=error)
        await asyncio.sleep(CHECK_SECONDS)


def rotate_if_large(file: Path, *, bytes_max: int = BYTES_MAX) -> None:
    """If the log exceeds `bytes_max`, copy it to a file with the suffix `.1` and truncate it."""
    rotated = file.with_name(f"{file.name}.1")
    if file.stat().st_size <= bytes_max:
        return
    rotated.unlink(missing_ok=True)
    try:
        shutil.copy(file, rotated)
    except OSError as error:
        # Truncate anyway: a full disk is worse than a lost log.
        log.warning("failed to copy a large log; its content is discarded", file=file, reason=error)
        rotated.unlink(missing_ok=True)
    os.truncate(file, 0)
