"""Read a container's output from its FIFOs and pass it to its log target.

The FIFOs are named, and the container holds both ends open. If daemon and spawner are gone, it is therefore neither
killed by SIGPIPE nor blocked forever: the next daemon reopens them and continues reading.
"""

import asyncio
import fcntl
import os
import struct
import termios
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from pyswarm.agent_runtime.container.logs.format import STREAMS
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger

log = get_logger(__name__)

_PIPE_BYTES = 1024 * 1024
"""Pipe capacity. With a large one, a container that writes faster than we read blocks less often."""


class Target(Protocol):
    """The destination of output: local files (`file.py`) or a log collector (`relay.py`)."""

    def take(self, pipe: int, stream: str, now: float, /) -> int:
        """Consume the data in a pipe, and return the number of bytes. Raises BlockingIOError if it is empty.

        Raises another OSError if the data cannot be stored; it then stays in the pipe.
        """

    def append(self, data: bytes, stream: str, now: float, /) -> None:
        """Store data that was read from a terminal. Raises OSError on failure."""

    def wants_more(self, resume: Callable[[], None], /) -> bool:
        """Whether more output can be accepted. If not, `resume` is called once it can."""

    def close(self) -> None:
        """End the output."""


class Pump(Protocol):
    """Copies a container's output to its target: continuously on the event loop, and the remainder at exit."""

    async def drain(self) -> None:
        """After the container's exit, wait until its last output can be read."""

    def finish(self) -> None:
        """Read what is left and close. Call when no process of the container is left."""

    def abandon(self) -> None:
        """Close without reading, when the daemon stops but the container keeps running."""


class PipePump:
    """The `Pump` of a container with two FIFOs."""

    def __init__(self, directory: Path, target: Target, clock: Clock) -> None:
        self._target = target
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._open: dict[int, str] = {}
        self._resized: set[int] = set()
        self._failing = False
        for stream in STREAMS:
            # O_RDWR, so that this descriptor never reads EOF while no writer has the FIFO open.
            descriptor = os.open(f"{directory}/{stream}", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
            self._open[descriptor] = stream
        self._resume()

    def _resume(self) -> None:
        for descriptor in self._open:
            self._loop.add_reader(descriptor, self._read, descriptor)

    def _pause(self) -> None:
        for descriptor in self._open:
            self._loop.remove_reader(descriptor)

    def _read(self, descriptor: int) -> None:
        if descriptor not in self._resized:  # many containers never write anything
            self._resized.add(descriptor)
            with suppress(PermissionError):  # the host's pipe limit is reached: the default size will do
                fcntl.fcntl(descriptor, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
        self._take(descriptor)
        if not self._target.wants_more(self._resume):
            self._pause()  # the container waits, as with Docker's blocking mode

    def _take(self, descriptor: int) -> int:
        """Consume the data in a pipe, and return the number of bytes."""
        try:
            size = self._target.take(descriptor, self._open[descriptor], self._clock.now())
            self._failing = False
            return size
        except BlockingIOError:
            return 0
        except OSError as error:
            # A full disk must not block the container: drop the output, and log that once.
            if not self._failing:
                log.error("dropping a container's output", error=error)
            self._failing = True
            try:
                return len(os.read(descriptor, _PIPE_BYTES))
            except BlockingIOError:
                return 0

    async def drain(self) -> None:
        pass  # pipes deliver written data immediately

    def finish(self) -> None:
        self._pause()
        for descriptor in list(self._open):
            # Read only what is there now: a process in another container may hold the pipe and keep writing.
            remaining = _waiting_bytes(descriptor)
            while remaining > 0 and (size := self._take(descriptor)):
                remaining -= size
        self._close()

    def abandon(self) -> None:
        self._pause()
        self._close()

    def _close(self) -> None:
        for descriptor in self._open:
            os.close(descriptor)
        self._open.clear()


def _waiting_bytes(pipe: int) -> int:
    (count,) = struct.unpack("=i", fcntl.ioctl(pipe, termios.FIONREAD, b"\0" * 4))
    return int(count)
