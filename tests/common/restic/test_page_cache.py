"""Eviction of the pages that a process has read."""

import ctypes
import mmap
import os
from pathlib import Path

from pyswarm.common.restic.page_cache import evict_read_pages

HALF_BYTES = 4 << 20


def cached_halves(path: Path) -> tuple[bool, bool]:
    """Return whether the file's first page is cached, and whether its last one is."""
    flags = ctypes.create_string_buffer(2 * HALF_BYTES // mmap.PAGESIZE)
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(mapping)))
        assert ctypes.CDLL(None).mincore(address, ctypes.c_size_t(len(mapping)), flags) == 0
    return bool(flags.raw[0] & 1), bool(flags.raw[-1] & 1)


def test_only_the_read_part_of_files_in_the_directory_is_evicted(disk_path: Path) -> None:
    (snapshot := disk_path / "snapshot").mkdir()
    paths = (snapshot / "half-read", snapshot / "unread", disk_path / "outside")
    with paths[0].open("wb") as half_read, paths[1].open("wb") as unread, paths[2].open("wb") as outside:
        for file, offset in ((half_read, HALF_BYTES), (unread, 0), (outside, HALF_BYTES)):
            file.write(bytes(2 * HALF_BYTES))
            file.seek(offset)
            os.fsync(file)
        evict_read_pages(os.getpid(), snapshot)
    assert [cached_halves(path) for path in paths] == [(False, True), (True, True), (True, True)]
