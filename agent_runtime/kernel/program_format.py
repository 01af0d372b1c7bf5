"""The binary format of start programs: program.py writes it, and executor.py and `_executor.c` read it (no I/O).

It is separate from program.py because the spawner must not import dataclasses, which take a fifth of its memory. The
encoding suits an interpreter without memory management (ctypes or C): fixed-size operations, one block of data, and a
relocation table for the pointers inside that block.

    header   u32 magic, version, operation count, pointer count, data length, slot count, clone flags
    op       i32 nr, u16 save slot, u16 skip when it succeeds, 6 x u8 kind, u16 minimum result (a smaller one
             fails with EPIPE), 6 x i64 argument, 3 x (u16 tolerated errno, u16 operations to skip after that errno)
    pointer  u32 offset of the pointer in the data, u32 offset that it points to

Descriptors are stored in numbered slots. Those passed by the daemon start at 0, and those that operations save start at
`FIRST_SAVED_SLOT`. The two slots before that hold the start barrier's pipe, for a child that waits on it a
second time, and the pipe on which the child reports a failure.
"""

import os
import struct
from enum import IntEnum

MAGIC = 0x53575047
VERSION = 2
NO_SLOT = 0xFFFF
FIRST_SAVED_SLOT = 256
"""Above the number of descriptors that one message can carry."""
REPORT_INDEX, BARRIER_INDEX = FIRST_SAVED_SLOT - 1, FIRST_SAVED_SLOT - 2
HEADER = struct.Struct("=7I")
OPERATION = struct.Struct("=iHH6sH6q12s")
EXPECTED = struct.Struct("=6H")
POINTER = struct.Struct("=II")
FAILURE = struct.Struct("=II")
"""The record that a failing child reports: the operation's index, and errno."""
OPENAT2_MAX_RETRIES = 1000
"""When resolving `..` below a restricted root, openat2 fails with EAGAIN if any process on the host mounts or renames
anything meanwhile, so it has to be retried.
"""
READY = b"R"
"""The byte that a child writes when it is set up and waits to be released."""


class Kind(IntEnum):
    """The type of an operation's argument."""

    NUMBER = 0
    DATA = 1
    SLOT = 2


def open_how(flags: int, resolve: int, mode: int = 0) -> bytes:
    """Return the kernel's `struct open_how`."""
    return struct.pack("=QQQ", flags | os.O_CLOEXEC, mode, resolve)
