"""Evict what restic has read from the page cache.

A btrfs snapshot does not share cached pages with its volume. A backup would otherwise fill the memory with a second
copy of the data, which displaces the containers' pages, and spend CPU time on obtaining that memory.
"""

import asyncio
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

_INTERVAL_SECONDS: Final = 0.05
"""restic reads over 1 GB of known data per second. The sooner pages are freed, the fewer new ones it needs."""


async def evict_periodically(pid: int, directory: Path) -> NoReturn:
    """Run until cancelled. Files that the process reads within one interval mostly stay cached."""
    while True:
        await asyncio.sleep(_INTERVAL_SECONDS)
        await asyncio.to_thread(evict_read_pages, pid, directory)


def evict_read_pages(pid: int, directory: Path) -> None:
    """Evict the process's open files below `directory` up to their offsets, which spares the readahead. Blocking."""
    # The process may close a file or exit at any time, and a failure only leaves pages cached.
    with suppress(OSError):
        root = directory.resolve()
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):
                if (path := link.readlink()).is_relative_to(root):
                    _label, offset, *_ = Path(f"/proc/{pid}/fdinfo/{link.name}").read_bytes().split()
                    _evict(path, int(offset))


def _evict(path: Path, length_bytes: int) -> None:
    if sys.platform == "linux" and length_bytes > 0:  # 0 would mean the whole file
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
        try:
            os.posix_fadvise(descriptor, 0, length_bytes, os.POSIX_FADV_DONTNEED)
        finally:
            os.close(descriptor)
