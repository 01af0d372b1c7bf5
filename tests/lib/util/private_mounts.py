"""A mount namespace for the length of a test, so that its mounts neither affect the machine nor outlive a crash."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from lib.harness.ownership import isolate_mounts

from pyswarm.agent_runtime.kernel import numbers, syscalls

_CLONE_FS = 0x200


@contextmanager
def private_mounts() -> Iterator[None]:
    """Give this thread, and the threads and processes that it starts, a mount namespace of their own."""
    outside = os.open("/proc/thread-self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
    directory = os.getcwd()
    isolate_mounts()
    try:
        yield
    finally:
        syscalls.unshare(_CLONE_FS)  # a thread that shares its root directory with others may not change it
        syscalls.syscall("setns", outside, numbers.CLONE_NEWNS)
        os.close(outside)
        os.chdir(directory)  # setns changes it to the root
