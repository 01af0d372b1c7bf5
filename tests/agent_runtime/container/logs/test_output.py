"""A container's last output is read after its exit, and that read is bounded."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from pyswarm.agent_runtime.container.logs.format import STREAMS
from pyswarm.agent_runtime.container.logs.output import PipePump
from pyswarm.agent_runtime.container.logs.terminal_pump import TerminalPump
from pyswarm.common.clock import SYSTEM_CLOCK


class RefillingSink:
    """Takes output, and has more come each time: another container was given the other end."""

    def __init__(self, write: Callable[[], object]) -> None:
        self.heard = b""
        self._write = write

    def take(self, pipe: int, stream: str, now: float) -> int:
        data = os.read(pipe, 1 << 16)
        self.append(data, stream, now)
        return len(data)

    def append(self, data: bytes, _stream: str, _now: float) -> None:
        self.heard += data
        assert len(self.heard) < 1 << 20, "it reads on and on"
        self._write()

    def wants_more(self, _when_it_does: Callable[[], None]) -> bool:
        return True

    def close(self) -> None:
        pass


@pytest.fixture
def pipe(tmp_path: Path) -> Iterator[int]:
    for stream in STREAMS:
        os.mkfifo(tmp_path / stream)
    descriptor = os.open(tmp_path / "stdout", os.O_RDWR | os.O_NONBLOCK)
    yield descriptor
    os.close(descriptor)


async def test_a_pipe_with_another_writer_is_read_to_its_current_end(tmp_path: Path, pipe: int) -> None:
    target = RefillingSink(lambda: os.write(pipe, b"another's"))
    pump = PipePump(tmp_path, target, SYSTEM_CLOCK)
    os.write(pipe, b"last words")
    pump.finish()
    assert target.heard == b"last words"


async def test_a_terminal_with_another_writer_is_not_read_forever() -> None:
    master, slave = os.openpty()
    os.set_blocking(master, False)
    target = RefillingSink(lambda: os.write(slave, b"x" * 1000))
    pump = TerminalPump(master, target, SYSTEM_CLOCK)
    os.write(slave, b"last words")
    pump.finish()
    os.close(slave)
    assert target.heard.startswith(b"last words")
