"""malloc tuning: retain freed memory while archives are streamed, and return it to the kernel afterwards.

The API server starts with low mmap and trim thresholds, so large buffers get their own pages and little memory is
retained. But each chunk of an archive is copied a dozen times, and getting new pages for each copy takes three quarters
of the time.
"""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from pyswarm.common.daemon.free_memory import trim_heap

_STREAMING_THRESHOLDS: Final = {"MALLOC_TRIM_THRESHOLD_": (-1, 16 << 20), "MALLOC_MMAP_THRESHOLD_": (-3, 4 << 20)}
"""Maps each startup environment variable to its mallopt(3) parameter and its value while streaming."""

_LIBC: Final = ctypes.CDLL(None)
_users: Final[set[object]] = set()


@contextmanager
def streaming_heap_thresholds() -> Iterator[None]:
    """Raise the thresholds for the duration of the block. Does nothing without those variables, or without glibc."""
    is_configured = all(os.environ.get(name, "").isdecimal() for name in _STREAMING_THRESHOLDS)
    if not is_configured or not hasattr(_LIBC, "malloc_trim"):
        yield
        return
    _users.add(user := object())
    for number, value in _STREAMING_THRESHOLDS.values():
        _LIBC.mallopt(number, value)
    try:
        yield
    finally:
        _users.remove(user)
        if not _users:
            for name, (number, _) in _STREAMING_THRESHOLDS.items():
                _LIBC.mallopt(number, int(os.environ[name]))
            trim_heap()
