"""The calls that the bundled interpreter lacks, on the real kernel."""

import fcntl
import os
import signal
from pathlib import Path

import pytest
from lib.source_checks.source import ROOT

from pyswarm.common import libc
from pyswarm.proto.packages import PACKAGES


def output_of(tmp_path: Path, *command: str, environment: dict[str, str] | None = None, **options) -> str:
    output = tmp_path / "output"
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
    actions = [(os.POSIX_SPAWN_OPEN, 2, str(output), flags, 0o600), (os.POSIX_SPAWN_DUP2, 2, 1)]
    pid = libc.spawn_in_new_session(command[0], command, environment or {}, file_actions=actions, **options)
    assert os.waitpid(pid, 0) == (pid, 0)
    return output.read_text()


def test_a_child_leads_a_session_and_is_signalled_and_reaped_through_its_pidfd():
    pid = libc.spawn_in_new_session("sleep", ["sleep", "60"], {}, file_actions=[])
    session, pidfd = os.getsid(pid), libc.pidfd_open(pid)
    try:
        libc.pidfd_send_signal(pidfd, signal.SIGKILL)
        assert os.waitid(libc.P_PIDFD, pidfd, os.WEXITED).si_status == signal.SIGKILL
        assert session == pid
        with pytest.raises(ProcessLookupError):
            libc.pidfd_send_signal(pidfd, 0)
    finally:
        os.close(pidfd)


def test_a_child_gets_only_the_given_environment(tmp_path: Path):
    assert output_of(tmp_path, "env", "B=two words", environment={"A": "grüß"}) == "A=grüß\nB=two words\n"


@pytest.mark.parametrize("defaults", [[], [signal.SIGPIPE]], ids=["inherited", "reset"])
def test_a_child_blocks_no_signal_and_resets_the_given_ones(tmp_path: Path, defaults: list[int]):
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
    try:
        lines = output_of(tmp_path, "cat", "/proc/self/status", setsigdef=defaults).splitlines()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    status = dict(line.split(":", 1) for line in lines)
    assert int(status["SigBlk"], 16) == 0
    is_ignored = bool(int(status["SigIgn"], 16) & 1 << signal.SIGPIPE - 1)
    assert is_ignored == (not defaults)


def test_no_module_asks_posix_spawn_for_a_new_session():
    # The bundled interpreter raises NotImplementedError, and ruff cannot ban an argument.
    files = (file for package in PACKAGES for file in (ROOT / package).rglob("*.py"))
    assert [file for file in files if b"setsid=" in file.read_bytes()] == [ROOT / "common/libc.py"]


def test_a_missing_program_is_named(tmp_path: Path):
    with pytest.raises(FileNotFoundError, match="absent"):
        output_of(tmp_path, str(tmp_path / "absent"))


def test_arguments_are_never_truncated(tmp_path: Path):
    with pytest.raises(ValueError, match="null byte"):
        output_of(tmp_path, "cat", "/dev/null\0more")
    with pytest.raises(OverflowError):
        libc.pidfd_open((1 << 32) + os.getpid())


def test_a_memory_file_is_not_inherited_and_can_be_sealed_only_on_request():
    with open(libc.memfd_create("a")) as plain, open(libc.memfd_create("b", allows_sealing=True)) as sealed:
        assert not os.get_inheritable(plain.fileno())
        with pytest.raises(PermissionError):
            fcntl.fcntl(plain, libc.F_ADD_SEALS, libc.F_SEAL_WRITE)
        fcntl.fcntl(sealed, libc.F_ADD_SEALS, libc.F_SEAL_WRITE)
        with pytest.raises(PermissionError):
            os.write(sealed.fileno(), b"a")
