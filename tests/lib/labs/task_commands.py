"""Run `pyswarm` on a lab host with binary pipes or a real terminal, and keep port forwards open."""

import os
import pty
import re
import select
import signal
import subprocess
import termios
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab.machine import LabHost


def run_binary(host: LabHost, *words: str, input: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    command, environment = host.command(words), host.environment()
    return subprocess.run(command, env=environment, input=input, capture_output=True, timeout=90, check=False)


class Running:
    """A command whose standard output and error both arrive on `descriptor`."""

    def __init__(self, process: subprocess.Popen[bytes], descriptor: int) -> None:
        self.process = process
        self.descriptor = descriptor
        self._unread = ""

    def expect(self, pattern: str) -> re.Match[str]:
        """Read until the output matches, and consume it up to the match."""
        while (match := re.search(pattern, self._unread)) is None:
            is_ready = select.select([self.descriptor], [], [], TIMEOUT_SECONDS)[0]
            data = os.read(self.descriptor, 4096) if is_ready else b""
            assert data, f"expected {pattern!r} in {self._unread!r}"
            print(data.decode(errors="replace"), end="")
            self._unread += data.decode(errors="replace")
        self._unread = self._unread[match.end() :]
        return match

    def forwarded_port(self) -> str:
        return self.expect(r"Forwarding 127\.0\.0\.1:(\d+) to .*\n")[1]

    def type(self, text: str) -> None:
        os.write(self.descriptor, text.encode())

    def signal(self, number: int) -> None:
        """Signal the command itself, which nsenter has forked."""
        for pid in Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split():
            os.kill(int(pid), number)

    def status(self) -> int:
        return self.process.wait(TIMEOUT_SECONDS)


@contextmanager
def in_background(host: LabHost, *words: str) -> Iterator[Running]:
    read_end, write_end = os.pipe()
    with (
        open(read_end, "rb"),
        open(write_end, "wb") as output,
        _started(host, words, subprocess.DEVNULL, output) as process,
    ):
        output.close()
        with _killed_at_exit(Running(process, read_end)) as running:
            yield running


@contextmanager
def on_terminal(host: LabHost, *words: str) -> Iterator[Running]:
    """The terminal has 30 rows and 100 columns. The command must restore its settings."""
    master, slave = pty.openpty()
    termios.tcsetwinsize(slave, (30, 100))
    before = termios.tcgetattr(slave)
    with open(master, "rb"), open(slave, "wb") as terminal, _started(host, words, terminal, terminal) as process:
        with _killed_at_exit(Running(process, master)) as running:
            yield running
        assert termios.tcgetattr(slave) == before


def _started(host: LabHost, words: tuple[str, ...], stdin: Any, output: IO[bytes]) -> subprocess.Popen[bytes]:
    return subprocess.Popen(host.command(words), env=host.environment(), stdin=stdin, stdout=output, stderr=output)


@contextmanager
def _killed_at_exit(running: Running) -> Iterator[Running]:
    try:
        yield running
    finally:
        if running.process.poll() is None:
            with suppress(FileNotFoundError, ProcessLookupError):
                running.signal(signal.SIGKILL)
            running.process.kill()
