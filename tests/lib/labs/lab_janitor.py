"""Remove a folder and the labs in it, however the program that made them ends.

    python -P lab_janitor.py FOLDER

is the janitor: it waits until its standard input closes, and then does that.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pyswarm.deploy.lab.lab import Lab

LABS = "l"
"""Short, because the paths of sockets lie below it."""


@contextmanager
def guarded_folder() -> Iterator[Path]:
    """Yield a new folder, which the janitor removes afterwards, also if this process is killed."""
    folder = Path(tempfile.mkdtemp(prefix="pyswarm-"))
    with subprocess.Popen([sys.executable, "-P", __file__, folder], stdin=subprocess.PIPE, start_new_session=True):
        yield folder


def _remove(folder: Path) -> None:
    """Whatever the program has mounted in the folder must be in a mount namespace that has ended."""
    for name in Lab.names(folder / LABS):
        Lab.load(name, labs=folder / LABS).down()
    _kill_clients(folder)
    shutil.rmtree(folder)


def _kill_clients(folder: Path) -> None:
    """Kill what a crash has left outside the hosts: the processes with a variable that names a path in the folder."""
    mark = f"={folder}/".encode()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(ProcessLookupError, FileNotFoundError, PermissionError):
            if mark in (process / "environ").read_bytes():
                os.kill(int(process.name), signal.SIGKILL)


if __name__ == "__main__":
    sys.stdin.read()
    _remove(Path(sys.argv[1]))
