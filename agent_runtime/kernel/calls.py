"""Batches of system calls, run in one step: in C if that was built, else in Python.

Preparing a container takes about a hundred system calls. Made one by one from Python, next to other threads that do the
same, each releases the GIL and waits for it again. A batch releases it only once. Standard library only.
"""

import errno
import os
from collections.abc import Iterable

from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.syscalls import raw_syscall

try:
    from pyswarm.agent_runtime.kernel import _unlocked
except ImportError:  # no compiler was available at installation
    HAS_NATIVE = False
else:
    HAS_NATIVE = True

Call = tuple[int | bytes, ...]
"""The call's number, its smallest successful result, a tolerated errno (0 for none), and its arguments."""

_FIRST_RESULT = 1 << 62
"""Argument values from this one up refer to the result of an earlier call."""
_CALLS_THAT_OPEN = frozenset(
    n.SYS[name] for name in ("openat", "openat2", "open_tree", "fsopen", "fsmount", "memfd_create")
)
_OPENAT, _WRITE, _CLOSE = n.SYS["openat"], n.SYS["write"], n.SYS["close"]


class SyscallBatch:
    """A batch of system calls. Each method returns a reference to its result, usable as an argument of later calls."""

    # A container's lifecycle adds about ninety calls, so details needed only for errors are computed on failure.

    def __init__(self) -> None:
        self._calls: list[Call] = []

    def call(self, name: str, *arguments: int | bytes, min_result: int = 0, tolerated: int = 0) -> int:
        """Add a call. Strings end at their first NUL. A tolerated failure returns -errno, and the batch continues."""
        calls = self._calls
        calls.append((n.SYS[name], min_result, tolerated, *arguments))
        return _FIRST_RESULT + len(calls) - 1

    def close(self, descriptor: int, *, tolerated: int = 0) -> None:
        """Close a descriptor that an earlier call opened."""
        self._calls.append((_CLOSE, 0, tolerated, descriptor))

    def write_file(
        self, directory: int, name: bytes, *values: bytes, flags: int = 0, mode: int = 0, optional: bool = False
    ) -> None:
        """Write to a file in `directory`, with one write call per value. If `optional`, the file may be missing."""
        calls = self._calls
        file = _FIRST_RESULT + len(calls)
        missing, unopened = (errno.ENOENT, errno.EBADF) if optional else (0, 0)
        calls.append((_OPENAT, 0, missing, directory, name, os.O_WRONLY | os.O_CLOEXEC | flags, mode))
        for value in values:
            calls.append((_WRITE, len(value), unopened, file, value, len(value)))
        calls.append((_CLOSE, 0, unopened, file))

    def make(self, *, native: bool = HAS_NATIVE) -> "BatchResults":
        """Run all calls. On a failure, close the opened descriptors and raise an OSError that names the call."""
        results = make_calls(self._calls) if native else make_in_python(self._calls)
        last = len(results) - 1
        if results and results[last] < 0 and -results[last] != self._calls[last][2]:
            for descriptor in self._left_open(results):
                os.close(descriptor)
            number = -results[last]
            name = next(name for name, value in n.SYS.items() if value == self._calls[last][0])
            raise OSError(number, f"{name}: {os.strerror(number)}", *self._path_of(last))
        return BatchResults(results)

    def _left_open(self, results: list[int]) -> list[int]:
        """Return the descriptors that the executed calls opened and did not close."""
        executed = self._calls[: len(results)]
        closed = {call[3] for call in executed if call[0] == _CLOSE}
        return [
            result
            for index, (call, result) in enumerate(zip(executed, results, strict=True))
            if call[0] in _CALLS_THAT_OPEN and result >= 0 and _FIRST_RESULT + index not in closed
        ]

    def _path_of(self, index: int) -> list[str]:
        number, _, _, *arguments = self._calls[index]
        if number == _WRITE:  # report the file's path, never the data
            file = int(arguments[0]) - _FIRST_RESULT
            return self._path_of(file) if file >= 0 else []
        return [os.fsdecode(arg) for arg in arguments if isinstance(arg, bytes)][:1]


class BatchResults:
    """The results of a batch, indexed by the references that its methods returned."""

    def __init__(self, results: list[int]) -> None:
        self._results = results

    def __getitem__(self, reference: int) -> int:
        return self._results[reference - _FIRST_RESULT]


def close_all(descriptors: Iterable[int]) -> None:
    """Close each of these descriptors once."""
    calls = SyscallBatch()
    for descriptor in dict.fromkeys(descriptors):
        calls.close(descriptor)
    calls.make()


def make_calls(calls: list[Call]) -> list[int]:
    """Run calls in C, up to the first that fails."""
    results: list[int] = _unlocked.make_calls(calls)
    return results


def make_in_python(calls: list[Call]) -> list[int]:
    """Like `make_calls`, but with ctypes."""
    results: list[int] = []
    for number, min_result, tolerated, *arguments in calls:
        resolved = [
            results[value - _FIRST_RESULT] if isinstance(value, int) and value >= _FIRST_RESULT else value
            for value in arguments
        ]
        result = raw_syscall(int(number), *resolved)
        results.append(-errno.ENOSPC if 0 <= result < int(min_result) else result)
        if results[-1] < 0 and -results[-1] != tolerated:
            break
    return results
