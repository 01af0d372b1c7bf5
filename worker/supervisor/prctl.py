"""The prctl(2) operations that preforked processes need. Standard library only.

The runtime has a wrapper of its own in `agent_runtime/kernel/syscalls.py`. A shared one in `common` would be one more
module for the spawner to import, and would replace only the four lines of `_prctl`.
"""

import ctypes
import os
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from pyswarm.common.procfs import read_stat

_PR_SET_MM = 35
_PR_SET_MM_MAP = 14
_PR_SET_CHILD_SUBREAPER = 36

_PRCTL_MM_MAP = struct.Struct("11QPIi")
_STAT_FIELDS_BEFORE_BRK = (26, 27, 45, 46, 47)
"""start_code, end_code, start_data, end_data and start_brk."""
_START_STACK_FIELD, _ENV_START_FIELD, _ENV_END_FIELD = 28, 50, 51

_libc = ctypes.CDLL(None, use_errno=True)
_libc.prctl.argtypes = [ctypes.c_int, *[ctypes.c_ulong] * 4]
_libc.sbrk.argtypes = [ctypes.c_ssize_t]
_libc.sbrk.restype = ctypes.c_ulong

_command_lines: list["ctypes.Array[ctypes.c_char]"] = []
"""Never freed: the kernel reads /proc/PID/cmdline from this memory."""


@contextmanager
def child_subreaper() -> Iterator[None]:
    """Become the parent of every descendant that is orphaned within the block. Raises OSError."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)
    try:
        yield
    finally:
        _prctl(_PR_SET_CHILD_SUBREAPER, 0)


def set_command_line(command: Sequence[str]) -> None:
    """Change /proc/self/cmdline. Raises OSError if the kernel lacks CONFIG_CHECKPOINT_RESTORE.

    PR_SET_MM_MAP needs no capability, but sets all addresses of the memory layout, so the others are passed unchanged.
    Call it only while the process has one thread: another could move the end of the heap meanwhile.
    """
    content = b"".join(os.fsencode(word) + b"\0" for word in command)
    _command_lines.append(ctypes.create_string_buffer(content))
    start = ctypes.addressof(_command_lines[-1])
    stat = read_stat(os.getpid())
    assert stat is not None, "this process is running"
    layout = ctypes.create_string_buffer(_PRCTL_MM_MAP.size)
    _PRCTL_MM_MAP.pack_into(
        layout, 0,
        *map(stat.field, _STAT_FIELDS_BEFORE_BRK), _libc.sbrk(0), stat.field(_START_STACK_FIELD),
        start, start + len(content), stat.field(_ENV_START_FIELD), stat.field(_ENV_END_FIELD),
        0, 0, -1,  # keep the auxiliary vector and the executable
    )  # fmt: skip
    _prctl(_PR_SET_MM, _PR_SET_MM_MAP, ctypes.addressof(layout), _PRCTL_MM_MAP.size)


def _prctl(operation: int, second: int, third: int = 0, fourth: int = 0) -> None:
    if _libc.prctl(operation, second, third, fourth, 0) < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"prctl: {os.strerror(number)}")
