"""One virtual machine: power control, directories shared from this machine, and commands.

Its kernel is Debian's user-mode-linux, an ordinary process: no KVM is needed, and programs run at this machine's speed
except for their system calls. It has one processor.
"""

import os
import signal
import socket
import subprocess
import time
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import BinaryIO

from lib.vm.guest_agent import CommandResult, GuestAgent
from lib.vm.uml_kernel import registers_library

BOOT_SECONDS = 600.0
COMMAND_SECONDS = 600.0
_GOING_DOWN_SECONDS = 10.0
"""How long a machine that may be going down can take to answer."""
_MEMORY = "1536M"


class CommandFailed(Exception):
    """A command in a machine ended with an exit status that is not 0."""


class Machine:
    """`folder` is its own: for its console and for what it writes to its disk, which is `disk` at first."""

    def __init__(self, disk: Path, folder: Path) -> None:
        self._disk = disk
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None
        self._agent: GuestAgent | None = None

    @property
    def console(self) -> str:
        """What the machine wrote to its console since it was last switched on."""
        return (self._folder / "console").read_text(errors="replace")

    def switch_on(self) -> None:
        """Start it with its disk as it was left; returns once commands can be run in it. Raises TimeoutError."""
        ours, theirs = socket.socketpair()
        with theirs, (self._folder / "console").open("wb") as console:
            self._process = self._start(theirs.fileno(), console)
        self._agent = GuestAgent(ours)
        self._until_it_answers()

    def _start(self, line: int, console: BinaryIO) -> subprocess.Popen[bytes]:
        """Start its process, in a session of its own; `line` is its second serial line."""
        command = [
            "linux.uml", f"mem={_MEMORY}", f"ubd0={self._folder}/written,{self._disk}", "root=/dev/ubda", "rw",
            "console=tty0", "con=null", "con0=null,fd:1", "ssl=null", f"ssl1=fd:{line},fd:{line}", "quiet",
            f"uml_dir={self._folder}",
        ]  # fmt: skip
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=console, stderr=console, pass_fds=[line],
            start_new_session=True, env={"PATH": os.environ["PATH"], "HOME": str(self._folder),
                                         "TMPDIR": str(self._folder), "LD_PRELOAD": str(self._registers)},
        )  # fmt: skip

    @cached_property
    def _registers(self) -> Path:
        return registers_library(self._folder)

    def _until_it_answers(self) -> None:
        assert self._process is not None
        assert self._agent is not None
        deadline = time.monotonic() + BOOT_SECONDS
        timeout_seconds = 1.0
        while True:
            with suppress(TimeoutError, ConnectionError):
                self._agent.synchronize(timeout_seconds)
                return
            # Questions pile up during a slow boot, and user-mode Linux stops reading a line that was once full.
            timeout_seconds *= 1.25
            if self._process.poll() is not None:
                raise RuntimeError(f"the machine switched itself off: {self.console[-2000:]}")
            if time.monotonic() > deadline:
                raise TimeoutError(f"the machine did not start: {self.console[-2000:]}")

    def run(self, *command: str, seconds: float = COMMAND_SECONDS) -> CommandResult:
        """Run a command, found as in root's shell. Raises TimeoutError."""
        assert self._agent is not None, "the machine is off"
        return self._agent.run(["/usr/bin/env", "-C", "/root", "HOME=/root", *command], seconds=seconds)

    def check(self, *command: str, seconds: float = COMMAND_SECONDS) -> str:
        """Run a command and return what it printed. Raises CommandFailed with its output."""
        ran = self.run(*command, seconds=seconds)
        if ran.status:
            output_tail = f"{ran.output[-3000:]}{ran.errors[-3000:]}"
            raise CommandFailed(f"{' '.join(command)[:500]}: exit status {ran.status}\n{output_tail}")
        return ran.output

    def shell(self, script: str, *, seconds: float = COMMAND_SECONDS) -> str:
        return self.check("bash", "-euo", "pipefail", "-c", script, seconds=seconds)

    def show(self, folder: Path) -> None:
        """Have a directory of this machine at the same path there, read-only, from now on and after each boot."""
        # The agent answers before the boot has emptied /tmp, which would remove a new mount point there.
        self.shell("until systemctl --quiet is-active systemd-tmpfiles-setup; do sleep 0.5; done")
        self.shell(f"mkdir -p {folder}; echo none {folder} hostfs ro,{folder} 0 0 >> /etc/fstab; mount {folder}")

    def reboot(self, *command: str) -> float:
        """Reboot it with `command`, by default as its administrator would; returns, once commands can be run again, how
        many seconds it took to go down."""
        requested_at = time.time()
        self.check(*(command or ("systemctl", "reboot")))
        while (booted_at := self._booted_at()) < requested_at:
            time.sleep(2.0)  # it still goes down
        return booted_at - requested_at

    def _booted_at(self) -> float:
        """Return when it was switched on or rebooted, by this machine's clock; 0 if it goes down while it is asked."""
        self._until_it_answers()
        with suppress(TimeoutError):
            btime_line = self.run("grep", "btime", "/proc/stat", seconds=_GOING_DOWN_SECONDS).output
            return float(btime_line.split()[1])
        return 0.0

    def cut_power(self) -> None:
        """Cut its power; does nothing when it is off. Unsynced data is lost."""
        if self._process is not None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._process = None
