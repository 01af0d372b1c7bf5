"""Read a container's terminal and pass the output to its log target.

The spawner also holds the terminal's master and passes it to the next daemon. While no daemon runs, the container
eventually blocks, as on a pipe. If daemon and spawner are both gone, the terminal closes and the container gets SIGHUP.
"""

import asyncio
import errno
import fcntl
import os
import struct
import termios

from pyswarm.agent_runtime.container.logs.output import Target
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger

log = get_logger(__name__)

_READ_BYTES = 64 * 1024
_MAX_FINAL_READ_BYTES = 128 * 1024
"""More than the kernel buffers for a terminal."""
_DRAIN_SECONDS = 1.0
"""A terminal may deliver its last output only after its writers have exited."""


class TerminalPump:
    """The `output.Pump` of a container with a terminal. Takes ownership of `master`, which is non-blocking."""

    def __init__(self, master: int, target: Target, clock: Clock) -> None:
        self._master = master
        self._target = target
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._is_open = True
        self._is_failing = False
        self._ended = asyncio.Event()
        self._resume()

    def _resume(self) -> None:
        if self._is_open and not self._ended.is_set():
            self._loop.add_reader(self._master, self._read)

    def _read(self) -> None:
        self._take()
        if self._ended.is_set() or not self._target.wants_more(self._resume):
            self._loop.remove_reader(self._master)

    def _take(self) -> int:
        """Read from the terminal, and return the number of bytes."""
        try:
            data = os.read(self._master, _READ_BYTES)
        except BlockingIOError:
            return 0
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            self._ended.set()  # no process has the slave open any more
            return 0
        try:
            self._target.append(data, "stdout", self._clock.now())
            self._is_failing = False
        except OSError as error:
            if not self._is_failing:
                log.error("dropping a container's output", error=error)
            self._is_failing = True
        return len(data)

    def resize(self, rows: int, columns: int) -> None:
        size = struct.pack("=4H", min(rows, 0xFFFF), min(columns, 0xFFFF), 0, 0)
        fcntl.ioctl(self._master, termios.TIOCSWINSZ, size)

    def writable(self) -> int:
        """Return a descriptor for writing input. The caller must close it."""
        return os.dup(self._master)

    async def drain(self) -> None:
        self._resume()
        try:
            async with asyncio.timeout(_DRAIN_SECONDS):
                await self._ended.wait()
        except TimeoutError:
            pass  # another process still holds the slave: settle for the output so far

    def finish(self) -> None:
        self._loop.remove_reader(self._master)
        # A process in another container may hold the terminal and keep writing.
        remaining = _MAX_FINAL_READ_BYTES if self._is_open else 0
        while remaining > 0 and (size := self._take()):
            remaining -= size
        self._close()

    def abandon(self) -> None:
        self._loop.remove_reader(self._master)
        self._close()

    def _close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._ended.set()
            os.close(self._master)
