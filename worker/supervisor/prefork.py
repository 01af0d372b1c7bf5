"""Preforked processes: children of pyswarmd that share preloaded modules, and each wait to become one daemon.

This is pyswarmd's side; `preloader.py` imports the modules and forks. They only save memory: a daemon that has
none, because something failed or because it is being restarted, is started with a plain exec.
"""

import os
import signal
import socket
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from pyswarm.common.interpreter import python_command
from pyswarm.common.log import get_logger
from pyswarm.worker.supervisor.prctl import child_subreaper
from pyswarm.worker.supervisor.processes import Process

log = get_logger(__name__)

PRELOADER = "pyswarm.worker.supervisor.preloader"
PRELOAD_SECONDS = 20.0
_EXIT_SECONDS = 1.0
_PID_DIGITS_MAX = 16


@dataclass(frozen=True)
class PreforkedProcess:
    """Until it is activated, the process exits when `connection` is closed, and therefore when pyswarmd ends."""

    process: Process
    connection: socket.socket

    def activate(self, arguments: Sequence[str], *, stdin: int, output: int) -> bool:
        """Have the process continue as `python ARGUMENTS`. Return False if it has exited."""
        with self.connection:
            try:
                socket.send_fds(self.connection, [os.fsencode("\0".join(arguments))], [stdin, output])
            except OSError as error:
                log.warning("preforked process is gone; starting a new process", pid=self.process.pid, reason=error)
                self.process.reap()
                return False
        return True

    async def discard(self) -> None:
        self.connection.close()
        self.process.signal(signal.SIGKILL)
        await self.process.exits_within(_EXIT_SECONDS)
        self.process.reap()


async def prefork(names: Sequence[str], environment: Mapping[str, str]) -> dict[str, PreforkedProcess]:
    """Return a process for each of these daemons, or for fewer after a failure, which is logged.

    Call it before this process has other descendants: it would also become the parent of their orphans.
    """
    connections: dict[str, socket.socket] = {}
    try:
        # The processes become our children when the preloader exits, so that we get their exit statuses.
        with child_subreaper(), ExitStack() as child_ends:
            descriptors = {}
            for name in names:
                connections[name], child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
                descriptors[name] = child_ends.enter_context(child_end).fileno()
            await _run_preloader(descriptors, environment)
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("failed to preload modules; the daemons will use more memory", reason=error)
    processes = {}
    for name, connection in connections.items():
        if (process := _reported_process(connection)) is not None:
            processes[name] = PreforkedProcess(process, connection)
        else:
            connection.close()
    return processes


async def _run_preloader(descriptors: Mapping[str, int], environment: Mapping[str, str]) -> None:
    arguments = [f"{name}={number}" for name, number in descriptors.items()]
    preloader = subprocess.Popen(  # noqa: ASYNC220 - the wait below does not block
        python_command("-m", PRELOADER, *arguments, needs_pythonpath=True),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        pass_fds=[*descriptors.values()],
        cwd="/",
        env=environment,
        start_new_session=True,
    )
    if (process := Process.of(preloader.pid)) is not None and not await process.exits_within(PRELOAD_SECONDS):
        preloader.kill()
    if preloader.wait(_EXIT_SECONDS) != 0:
        raise subprocess.CalledProcessError(preloader.returncode, PRELOADER)


def _reported_process(connection: socket.socket) -> Process | None:
    """Return the process whose pid the preloader has sent, or None if it did not get that far."""
    with suppress(OSError):
        if pid := connection.recv(_PID_DIGITS_MAX, socket.MSG_DONTWAIT):
            return Process.of(int(pid))
    return None
