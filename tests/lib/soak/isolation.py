"""Run the soak in a mount namespace of its own, and remove everything that it made, however it ends.

    python isolation.py FOLDER

is the janitor: it waits until its standard input closes, and then removes the labs in the folder, and the folder.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from pyswarm.deploy.lab.lab import Lab

LABS = "l"
"""Short, because the paths of sockets lie below it."""

_INTERRUPTS = (signal.SIGINT, signal.SIGTERM)


@contextmanager
def guarded_folder() -> Iterator[Path]:
    """Yield a new folder, which the janitor removes afterwards, also if this process is killed."""
    folder = Path(tempfile.mkdtemp(prefix="pyswarm-"))
    with subprocess.Popen([sys.executable, __file__, folder], stdin=subprocess.PIPE, start_new_session=True):
        yield folder


def run_isolated(command: Sequence[str], environment: Mapping[str, str]) -> int:
    """Return the command's exit status. It dies with this process, and gets its SIGTERM as SIGINT."""
    variables = [f"{name}={value}" for name, value in environment.items()]
    prefix = ("setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--propagation=private", "env")
    with subprocess.Popen([*prefix, *variables, *command]) as process:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # the terminal signals the command directly
        signal.signal(signal.SIGTERM, lambda *_: process.send_signal(signal.SIGINT))
        return process.wait()


def interrupt_once() -> None:
    """Raise KeyboardInterrupt at the first SIGINT or SIGTERM. Further ones must not disturb the saving of logs."""

    def interrupt(*_: object) -> None:
        for number in _INTERRUPTS:
            signal.signal(number, signal.SIG_IGN)
        raise KeyboardInterrupt

    for number in _INTERRUPTS:
        signal.signal(number, interrupt)


def _remove(folder: Path) -> None:
    """The disks are mounted only in the soak's namespace, which ends with its last process."""
    for name in Lab.names(folder / LABS):
        Lab.load(name, labs=folder / LABS).down()
    _kill_clients(folder)
    shutil.rmtree(folder)


def _kill_clients(folder: Path) -> None:
    """Kill what a crashed soak has left outside the hosts. Its processes have the folder's clock in their variables."""
    mark = f"SOAK_CLOCK_STEPS={folder}/".encode()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(ProcessLookupError, FileNotFoundError, PermissionError):
            if mark in (process / "environ").read_bytes():
                os.kill(int(process.name), signal.SIGKILL)


if __name__ == "__main__":
    sys.stdin.read()
    _remove(Path(sys.argv[1]))
