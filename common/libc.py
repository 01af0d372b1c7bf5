"""Linux calls that Python omits when it is built against an old C library, as the bundled interpreter is.

They go through ctypes on every interpreter, so that all tests run the code that the packages run.
Standard library only (the spawner imports it). It can be imported on any system.
"""

import ctypes
import errno
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import cache
from typing import Final

P_PIDFD: Final = 3
F_ADD_SEALS: Final = 1033
F_SEAL_SEAL: Final = 1
F_SEAL_SHRINK: Final = 2
F_SEAL_GROW: Final = 4
F_SEAL_WRITE: Final = 8

_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
# glibc wraps these only from 2.36. The numbers are the same on x86-64 and arm64.
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434
_POSIX_SPAWN_SETSIGDEF: Final = 0x04
_POSIX_SPAWN_SETSIGMASK: Final = 0x08
_POSIX_SPAWN_SETSID: Final = 0x80

_OpaqueStruct = ctypes.c_uint64 * 64
"""Larger than `posix_spawnattr_t`, `posix_spawn_file_actions_t` and `sigset_t`. All zeros is an empty signal set."""


def pidfd_open(pid: int) -> int:
    """Raises ProcessLookupError if no process has this pid, even if a thread has."""
    try:
        return _syscall(_SYS_PIDFD_OPEN, pid, 0)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.EINVAL):  # a thread's id; older kernels report EINVAL
            raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from error
        raise


def pidfd_send_signal(pidfd: int, number: int) -> None:
    _syscall(_SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def memfd_create(name: str, *, allows_sealing: bool = False) -> int:
    """The descriptor is closed on exec."""
    flags = _MFD_CLOEXEC | (_MFD_ALLOW_SEALING if allows_sealing else 0)
    return _check_errno(_libc().memfd_create(_c_string(name), flags))


def spawn_in_new_session(
    program: str,
    arguments: Sequence[str | os.PathLike[str]],
    environment: Mapping[str, str],
    *,
    file_actions: Iterable[tuple[object, ...]],
    setsigdef: Iterable[int] = (),
) -> int:
    """Like `os.posix_spawnp` with `setsid=True` and `setsigmask=[]`. Returns the child's pid."""
    sys.audit("os.posix_spawn", program, arguments, environment)
    libc, pid = _libc(), ctypes.c_int()
    actions, attributes, default_signals = _OpaqueStruct(), _OpaqueStruct(), _OpaqueStruct()
    argv, envp = _c_strings(arguments), _c_strings([f"{name}={value}" for name, value in environment.items()])
    for number in setsigdef:
        _check_errno(libc.sigaddset(default_signals, number))
    with ExitStack() as stack:
        _check_status(libc.posix_spawn_file_actions_init(actions))
        stack.callback(libc.posix_spawn_file_actions_destroy, actions)
        for action in file_actions:
            _add_file_action(actions, action)

        _check_status(libc.posix_spawnattr_init(attributes))
        stack.callback(libc.posix_spawnattr_destroy, attributes)
        flags = _POSIX_SPAWN_SETSID | _POSIX_SPAWN_SETSIGMASK | _POSIX_SPAWN_SETSIGDEF
        _check_status(libc.posix_spawnattr_setflags(attributes, flags))
        _check_status(libc.posix_spawnattr_setsigmask(attributes, _OpaqueStruct()))
        _check_status(libc.posix_spawnattr_setsigdefault(attributes, default_signals))

        if status := libc.posix_spawnp(ctypes.byref(pid), _c_string(program), actions, attributes, argv, envp):
            raise OSError(status, os.strerror(status), program)
    return pid.value


def _add_file_action(actions: "ctypes.Array[ctypes.c_uint64]", action: tuple[object, ...]) -> None:
    match action:
        case (os.POSIX_SPAWN_OPEN, descriptor, str(path), flags, mode):
            _check_status(_libc().posix_spawn_file_actions_addopen(actions, descriptor, _c_string(path), flags, mode))
        case (os.POSIX_SPAWN_DUP2, source, target):
            _check_status(_libc().posix_spawn_file_actions_adddup2(actions, source, target))
        case _:
            raise AssertionError(f"unsupported file action: {action}")


@cache
def _libc() -> ctypes.PyDLL:
    # PyDLL keeps the GIL: taking it back from a busy thread would last longer than any of these calls.
    return ctypes.PyDLL(None, use_errno=True)


def _syscall(number: int, *arguments: int) -> int:
    # ctypes and the kernel would silently truncate a large number, which could then name another process or signal.
    if any(ctypes.c_int(argument).value != argument for argument in arguments):
        raise OverflowError(f"an argument of system call {number} does not fit a C int: {arguments}")
    return _check_errno(_libc().syscall(*map(ctypes.c_long, (number, *arguments))))


def _check_errno(result: int) -> int:
    if result == -1:
        _check_status(ctypes.get_errno())
    return result


def _check_status(error_number: int) -> None:
    if error_number:
        raise OSError(error_number, os.strerror(error_number))


def _c_strings(texts: Sequence[str | os.PathLike[str]]) -> "ctypes.Array[ctypes.c_char_p]":
    return (ctypes.c_char_p * (len(texts) + 1))(*map(_c_string, texts), None)


def _c_string(text: str | os.PathLike[str]) -> bytes:
    if b"\0" in (encoded := os.fsencode(text)):
        raise ValueError("embedded null byte")
    return encoded
