"""Compile the default seccomp profile to BPF, and cache the result.

Resolving system call numbers with libseccomp takes some milliseconds. Compiled filters are therefore cached in memory
and on disk under a digest of the profile, so that a container pays only for loading one into the kernel.
"""

import hashlib
import os
import struct
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, partial
from itertools import groupby
from pathlib import Path

import msgspec
import pyseccomp

from pyswarm.agent_runtime.kernel.numbers import ARCHITECTURE
from pyswarm.agent_runtime.kernel.seccomp.bpf import (
    ALLOW,
    X86_64,
    Code,
    Table,
    deny_ioctls,
    errno_action,
    only_if,
    return_action,
    write_filter,
)
from pyswarm.agent_runtime.kernel.seccomp.default_profile import ENOSYS, EPERM, Profile, profile

_INSTRUCTION = struct.Struct("=HBBI")
_LOAD_WORD = 0x20
_JUMP_EQUAL, _JUMP_GREATER = 0x15, 0x25
_RETURN = 0x06
_AUDIT_ARCHITECTURE = {"x86_64": X86_64, "aarch64": 0xC00000B7}
_ARCH_64_BIT = {"x86_64": pyseccomp.Arch.X86_64, "aarch64": pyseccomp.Arch.AARCH64}
_ARCH_32_BIT = {"x86_64": (pyseccomp.Arch.X86, 0x40000003), "aarch64": (pyseccomp.Arch.ARM, 0x40000028)}
"""The 32-bit architecture that the host also runs, as libseccomp and the kernel identify it."""
_X32_BIT = 0x3FFFFFFF
_DIRECT_ON_X86 = {
    "recvmmsg": 337, "sendmmsg": 345, "socket": 359, "socketpair": 360, "bind": 361, "connect": 362, "listen": 363,
    "accept4": 364, "getsockopt": 365, "setsockopt": 366, "getsockname": 367, "getpeername": 368, "sendto": 369,
    "sendmsg": 370, "recvfrom": 371, "recvmsg": 372, "shutdown": 373, "semget": 393, "semctl": 394, "shmget": 395,
    "shmctl": 396, "shmat": 397, "shmdt": 398, "msgget": 399, "msgsnd": 400, "msgrcv": 401, "msgctl": 402,
}  # fmt: skip
"""Calls that libseccomp treats as multiplexed through `socketcall` and `ipc` on x86 (asm/unistd_32.h)."""
_SUBVOLUME_IOCTLS = (0x9401, 0x940E, 0x9417, 0x9418, 0x941A, 0x9425)
"""BTRFS_IOC_SNAP_CREATE, SUBVOL_CREATE, their V2, SUBVOL_SETFLAGS and SET_RECEIVED_SUBVOL: none needs a capability."""
_MAX_SYSCALL_NUMBER = 1024
_COMPILER_VERSION = 4
"""Part of the cache key, so that filters compiled by another version of this code are not used."""


class SeccompFilters:
    """Compiled filters by capability set; `directory` caches them across restarts."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._compiled: dict[frozenset[str], bytes] = {}
        # Containers are prepared in threads, and libseccomp is not thread-safe.
        self._lock = threading.Lock()

    def filter_for(self, capabilities: frozenset[str]) -> bytes:
        """Return the encoded BPF program for a container with these capabilities."""
        with self._lock:
            if capabilities not in self._compiled:
                policy = profile(capabilities, ARCHITECTURE)
                key = _COMPILER_VERSION, policy
                self._compiled[capabilities] = cached_filter(self._directory, key, partial(compile_profile, policy))
            return self._compiled[capabilities]


def cached_filter(directory: Path, key: Iterable[object], compile_filter: Callable[[], bytes]) -> bytes:
    """Return the filter that is stored for `key`. Compile and store it if it is missing or truncated."""
    # The library's version matters too: a newer one knows more calls.
    digest = hashlib.sha256(msgspec.json.encode([*key, ARCHITECTURE, newest_known_call()])).hexdigest()
    path = directory / f"{digest}.bpf"
    with suppress(FileNotFoundError):
        if (blob := path.read_bytes()) and len(blob) % _INSTRUCTION.size == 0:
            return blob
    blob = compile_filter()
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    temporary = path.with_suffix(f".{os.getpid()}")
    temporary.write_bytes(blob)
    temporary.rename(path)
    return blob


def compile_profile(policy: Profile, architecture: str = ARCHITECTURE) -> bytes:
    """Return the profile as BPF. libseccomp only resolves call numbers, because the filters it generates are longer."""
    tables = [(_ARCH_64_BIT[architecture], _AUDIT_ARCHITECTURE[architecture]), _ARCH_32_BIT[architecture]]
    return write_filter(
        [
            Table(machine, _actions(policy, seccomp_arch), newest_known_call(seccomp_arch))
            for seccomp_arch, machine in tables
        ],
        denied=return_action(errno_action(EPERM)),
        unknown=return_action(errno_action(ENOSYS)),
    )


@cache
def deny_subvolume_ioctls() -> bytes:
    """Return instructions that deny creating or altering btrfs subvolumes. All other calls fall through."""
    tables = [(pyseccomp.Arch.NATIVE, _AUDIT_ARCHITECTURE[ARCHITECTURE]), _ARCH_32_BIT[ARCHITECTURE]]
    numbers = {machine: next(_numbers(["ioctl"], seccomp_arch)) for seccomp_arch, machine in tables}
    return deny_ioctls(numbers, _SUBVOLUME_IOCTLS, errno_action(EPERM))


def _actions(policy: Profile, architecture: int) -> dict[int, Code]:
    """Return the action for each system call of an architecture that the profile names."""
    actions = dict.fromkeys(_numbers(policy.allow, architecture), return_action(ALLOW))
    actions |= dict.fromkeys(_numbers(policy.not_implemented, architecture), return_action(errno_action(ENOSYS)))
    for (call, argument), rules in groupby(policy.rules, lambda rule: (rule.call, rule.argument)):
        accepted = [(rule.mask, rule.value) for rule in rules]
        code = only_if(argument, accepted, return_action(errno_action(EPERM)))
        conditional = dict.fromkeys(_numbers([call], architecture), code)
        assert actions.keys().isdisjoint(conditional), f"{call} has conditions on one argument, or none"
        actions |= conditional
    return actions


def _numbers(names: Iterable[str], architecture: int) -> Iterator[int]:
    """Yield the numbers of the calls that libseccomp knows for an architecture. Newer ones get ENOSYS."""
    direct = _DIRECT_ON_X86 if architecture == pyseccomp.Arch.X86 else {}
    for name in names:
        try:
            number = direct.get(name) or pyseccomp.resolve_syscall(architecture, name)
        except ValueError:
            continue
        if number >= 0:  # a negative number is a call of another architecture
            yield number


@cache
def newest_known_call(architecture: int = pyseccomp.Arch.NATIVE) -> int:
    """Return the highest number libseccomp has a name for on an architecture."""
    return next(number for number in range(_MAX_SYSCALL_NUMBER, 0, -1) if _has_name(architecture, number))


def _has_name(architecture: int, number: int) -> bool:
    try:
        pyseccomp.resolve_syscall(architecture, number)
    except ValueError:
        return False
    return True


def enosys_for_unknown_calls(newest: int) -> bytes:
    """Return instructions that answer ENOSYS to native calls with a number above `newest` and pass on all others."""
    return b"".join(
        _INSTRUCTION.pack(*fields)
        for fields in (
            (_LOAD_WORD, 0, 0, 4),  # seccomp_data.arch
            (_JUMP_EQUAL, 0, 4, _AUDIT_ARCHITECTURE[ARCHITECTURE]),
            (_LOAD_WORD, 0, 0, 0),  # seccomp_data.nr
            (_JUMP_GREATER, 2, 0, _X32_BIT),
            (_JUMP_GREATER, 0, 1, newest),
            (_RETURN, 0, 0, 0x00050000 | ENOSYS),
        )
    )
