"""System calls made together do what they do one by one, in C and in Python alike."""

import errno
import os
from pathlib import Path

import pytest
from lib.harness.prerequisites_plugin import needs_c_extensions

from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.calls import SyscallBatch, close_all

EITHER = pytest.mark.parametrize("native", [False, pytest.param(True, marks=needs_c_extensions)])


def descriptors() -> set[str]:
    """Return what is open. It may get less by itself: gRPC closes what other tests had some time later."""
    return set(os.listdir("/proc/self/fd"))


def opened(together: SyscallBatch, folder: Path) -> int:
    return together.call("openat", n.AT_FDCWD, os.fsencode(folder), os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)


@EITHER
def test_a_call_uses_what_an_earlier_one_has_opened(tmp_path: Path, native: bool) -> None:
    before = descriptors()
    together = SyscallBatch()
    folder = opened(together, tmp_path)
    together.call("mkdirat", folder, b"inner", 0o700)
    together.write_file(folder, b"inner/file", b"one\0", b"two", flags=os.O_CREAT, mode=0o600)
    results = together.make(native=native)
    assert os.fstat(results[folder]).st_ino == tmp_path.stat().st_ino
    close_all([results[folder]])
    assert (tmp_path / "inner/file").read_bytes() == b"one\0two"
    assert descriptors() <= before


@EITHER
def test_the_first_failure_ends_it_and_leaves_nothing_open(tmp_path: Path, native: bool) -> None:
    before = descriptors()
    together = SyscallBatch()
    folder = opened(together, tmp_path)
    together.write_file(folder, b"written", b"x", flags=os.O_CREAT, mode=0o600)
    together.call("mkdirat", folder, b"no/such", 0o700)
    together.call("mkdirat", folder, b"never", 0o700)
    with pytest.raises(FileNotFoundError, match="mkdirat") as raised:
        together.make(native=native)
    assert raised.value.filename == "no/such"
    assert [path.name for path in tmp_path.iterdir()] == ["written"]
    assert descriptors() <= before


@EITHER
def test_an_expected_failure_is_a_result(tmp_path: Path, native: bool) -> None:
    together = SyscallBatch()
    folder = opened(together, tmp_path)
    again = together.call("mkdirat", folder, b".", 0o700, tolerated=errno.EEXIST)
    together.write_file(folder, b"missing", b"x", optional=True)
    together.call("mkdirat", folder, b"after", 0o700)
    together.close(folder)
    assert together.make(native=native)[again] == -errno.EEXIST
    assert [path.name for path in tmp_path.iterdir()] == ["after"]


@EITHER
def test_a_write_to_a_full_disk_is_a_failure(native: bool) -> None:
    together = SyscallBatch()
    together.write_file(n.AT_FDCWD, b"/dev/full", b"x")
    with pytest.raises(OSError, match="write") as raised:
        together.make(native=native)
    assert raised.value.errno == errno.ENOSPC


@EITHER
def test_a_failure_names_the_file_and_not_what_was_to_be_written_to_it(tmp_path: Path, native: bool) -> None:
    (tmp_path / "full").symlink_to("/dev/full")
    together = SyscallBatch()
    together.write_file(opened(together, tmp_path), b"full", b"PASSWORD=secret")
    with pytest.raises(OSError, match="No space left") as raised:
        together.make(native=native)
    assert raised.value.filename == "full"
