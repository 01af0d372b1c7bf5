"""Run a start program in a fresh clone: with the C executor if it was built, else in pure Python.

Both behave the same. The parent decodes the program and prepares every argument. The child only makes system calls,
because every page that it touches has to be copied. It never returns: it ends in execve or, after writing the failed
operation and errno to the report pipe, in exit_group. `_executor.c` takes a third of the time, because its child shares
our memory until execve, which is impossible in Python.

Only for a process with a single Python thread. Standard library only.
"""

import ctypes
import errno as errors
import os
import socket
import struct
from functools import partial
from typing import Any, NamedTuple

from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.program_format import (
    BARRIER_INDEX,
    EXPECTED,
    FAILURE,
    FIRST_SAVED_SLOT,
    HEADER,
    MAGIC,
    NO_SLOT,
    OPENAT2_MAX_RETRIES,
    OPERATION,
    POINTER,
    REPORT_INDEX,
    VERSION,
    Kind,
)

try:
    from pyswarm.agent_runtime.kernel import _executor
except ImportError:  # not compiled at installation, or compiled for another architecture
    HAS_NATIVE = False
else:
    HAS_NATIVE = True

_SIGCHLD = 17
_OPENAT2 = n.SYS["openat2"]
# PyDLL holds the GIL: the clone must not return to a lock held by a thread that does not exist in it.
_syscall = ctypes.PyDLL(None, use_errno=True).syscall
_syscall.restype = ctypes.c_long
_syscall.argtypes = [ctypes.c_long] * 7


_Call = tuple[int, int, int, list[int], tuple[tuple[int, int], ...], dict[int, int], int]
"""The call's number, the slot for its result, how many calls to skip on success, its arguments, the (position, slot) of
arguments that are slots, how many calls to skip for each tolerated errno, and the smallest successful result.
"""


class LoadedProgram:
    """A decoded program whose data sits at a fixed address of this process."""

    def __init__(self, encoded: bytes) -> None:
        magic, version, operations, pointers, length, slots, flags = HEADER.unpack_from(encoded)
        if magic != MAGIC or version != VERSION:
            raise ValueError(f"start program of version {version}, this spawner runs {VERSION}")
        self.clone_flags = flags
        self.slot_count = slots
        at = HEADER.size
        table = encoded[at : at + operations * OPERATION.size]
        at += len(table)
        relocations = encoded[at : at + pointers * POINTER.size]
        at += len(relocations)
        self._buffer = ctypes.create_string_buffer(encoded[at : at + length], length or 1)
        base = ctypes.addressof(self._buffer)
        for position, target in POINTER.iter_unpack(relocations):
            struct.pack_into("=Q", self._buffer, position, base + target)
        self.calls = [_decode(fields, base) for fields in OPERATION.iter_unpack(table)]


_NO_KINDS, _NO_EXPECTED_ERRNOS = bytes(6), bytes(EXPECTED.size)
_NO_TOLERATED: dict[int, int] = {}


def _decode(fields: tuple[Any, ...], base: int) -> _Call:
    number, save, skip, kinds, min_result, *arguments, expected = fields
    slots: tuple[tuple[int, int], ...] = ()
    if kinds != _NO_KINDS:
        for position, kind in enumerate(kinds):
            if kind == Kind.DATA:
                arguments[position] += base
            elif kind == Kind.SLOT:
                slots += ((position, arguments[position]),)
    tolerated = _NO_TOLERATED
    if expected != _NO_EXPECTED_ERRNOS:
        flat = EXPECTED.unpack(expected)
        tolerated = {errno: skip_count for errno, skip_count in zip(flat[::2], flat[1::2], strict=True) if errno}
    return number, save, skip, arguments, slots, tolerated, min_result


class Child(NamedTuple):
    """A cloned child that blocks on its start barrier.

    `barrier` is the write end of the barrier's pipe: write one byte to release the child, or close it to make the child
    exit. `report` is a socket, so that several readers can peek at it.
    """

    pid: int
    barrier: int
    report: int


def clone(
    program: bytes,
    descriptors: list[int],
    *,
    into_cgroup: int | None,
    pid_namespace: int | None = None,
    native: bool = HAS_NATIVE,
    shares_memory: bool = True,
    last: bool = False,
    others_from: int = 0,
    release_at_once: bool = False,
) -> Child:
    """Clone a child that runs an encoded program once its start barrier is released. `descriptors` fill the first
    slots.

    `into_cgroup` is a descriptor of the cgroup v2 directory to clone into. Joining a cgroup afterwards takes a global
    lock that has to wait for all CPUs, about 10 ms.

    `pid_namespace` is a pidfd or a namespace descriptor. The child is cloned into that PID namespace, which it could
    not join later. Set `last` if the caller will clone nothing else; its own PID namespace for children is then not
    restored, which it may lack the permission to do.

    `shares_memory` lets the child run in our memory until execve, if the executor supports that. It must be false for a
    child that waits or outlives us.

    If `others_from` is not 0, the C executor does not copy descriptors with this number or higher to the child. This
    applies only to a child that neither shares memory nor joins a PID namespace.

    If `release_at_once` is true, the barrier is released at once. Use it only for a program that waits on the barrier
    again before it executes anything.

    The child's `report` socket yields EOF when it has reached execve, or a `FAILURE` record. Raises OSError, and
    ValueError for a program of another version.
    """
    clone_child = partial(_clone, program, descriptors, into_cgroup, native=native, release_at_once=release_at_once)
    if pid_namespace is None:
        return clone_child(shares_memory=shares_memory, others_from=others_from)
    own_namespace = os.open("/proc/self/ns/pid", os.O_RDONLY | os.O_CLOEXEC)
    try:
        _set_child_pid_namespace(pid_namespace)
        try:
            # The processes of that namespace must not be able to reach our memory.
            return clone_child(shares_memory=False)
        finally:
            if not last:
                _set_child_pid_namespace(own_namespace)
    finally:
        os.close(own_namespace)


def keep_from_children() -> None:
    """Mark all memory that the C executor's child does not need as MADV_DONTFORK. Copying and freeing page tables is
    half of the cost of such a child. This is permanent: call it when everything is loaded, in a process that only
    clones with `native`. Raises OSError.
    """
    _executor.keep_from_children()


def _clone(
    program: bytes,
    descriptors: list[int],
    into_cgroup: int | None,
    *,
    shares_memory: bool,
    native: bool,
    release_at_once: bool,
    others_from: int = 0,
) -> Child:
    barrier_read, barrier_write = os.pipe2(os.O_CLOEXEC)
    report_read, report_write = (end.detach() for end in socket.socketpair())
    try:
        if release_at_once:
            os.write(barrier_write, b"1")
        if native:
            cgroup = -1 if into_cgroup is None else into_cgroup
            pid = _executor.clone(
                program, descriptors, cgroup, barrier_read, barrier_write, report_write, shares_memory, others_from
            )
        else:
            loaded = LoadedProgram(program)
            pid = _clone_in_python(loaded, descriptors, into_cgroup, barrier_read, barrier_write, report_write)
    except BaseException:
        os.close(barrier_write)
        os.close(report_read)
        raise
    finally:
        os.close(barrier_read)
        os.close(report_write)
    return Child(pid, barrier_write, report_read)


def _clone_in_python(
    program: LoadedProgram,
    descriptors: list[int],
    into_cgroup: int | None,
    barrier_read: int,
    barrier_write: int,
    report_write: int,
) -> int:
    slots = [*descriptors, *([-1] * (max(program.slot_count, FIRST_SAVED_SLOT) - len(descriptors)))]
    slots[REPORT_INDEX], slots[BARRIER_INDEX] = report_write, barrier_read
    failure = ctypes.create_string_buffer(FAILURE.size)
    failure_address = ctypes.addressof(failure)
    barrier_byte = ctypes.create_string_buffer(1)
    barrier_address = ctypes.addressof(barrier_byte)
    # struct clone_args: flags pidfd child_tid parent_tid exit_signal stack stack_size tls set_tid set_tid_size cgroup
    flags = program.clone_flags | (0 if into_cgroup is None else n.CLONE_INTO_CGROUP)
    arguments = ctypes.create_string_buffer(struct.pack("=11Q", flags, 0, 0, 0, _SIGCHLD, *[0] * 5, into_cgroup or 0))
    address = ctypes.addressof(arguments)
    pid = int(_syscall(n.SYS["clone3"], address, 88, 0, 0, 0, 0))
    clone_errno = ctypes.get_errno()
    if pid == 0:
        _syscall(n.SYS["close"], barrier_write, 0, 0, 0, 0, 0)
        # The parent releases the barrier once it has recorded our PID. EOF means that it died before doing so.
        if _syscall(n.SYS["read"], barrier_read, barrier_address, 1, 0, 0, 0) != 1:
            _syscall(n.SYS["exit_group"], 125, 0, 0, 0, 0, 0)
        index, errno = _run(program.calls, slots)
        FAILURE.pack_into(failure, 0, index, errno)
        _syscall(n.SYS["write"], slots[REPORT_INDEX], failure_address, FAILURE.size, 0, 0, 0)
        _syscall(n.SYS["exit_group"], 127, 0, 0, 0, 0, 0)
        os.abort()  # a custom seccomp filter may forbid exiting
    if pid < 0:
        raise OSError(clone_errno, f"clone3: {os.strerror(clone_errno)}")
    return pid


def _set_child_pid_namespace(descriptor: int) -> None:
    """Set the pid namespace for future children. Raises OSError."""
    if _syscall(n.SYS["setns"], descriptor, n.CLONE_NEWPID, 0, 0, 0, 0) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"setns: {os.strerror(number)}")


def _run(calls: list[_Call], slots: list[int]) -> tuple[int, int]:
    """Run the calls, and return (index, errno) of the first that fails. Does not return on success."""
    get_errno, syscall = ctypes.get_errno, _syscall
    at, end, tries = 0, len(calls), 0
    while at < end:
        number, save, skip, arguments, slot_arguments, tolerated, min_result = calls[at]
        for position, slot in slot_arguments:
            arguments[position] = slots[slot]
        result = syscall(number, *arguments)
        if result < 0 and number == _OPENAT2 and get_errno() == errors.EAGAIN and tries < OPENAT2_MAX_RETRIES:
            tries += 1
            continue
        tries = 0
        if result >= min_result:
            if save != NO_SLOT:
                slots[save] = result
            at += 1 + skip
            continue
        errno = get_errno() if result < 0 else errors.EPIPE
        if errno not in tolerated:
            return at, errno
        at += 1 + tolerated[errno]
    return end, 0
