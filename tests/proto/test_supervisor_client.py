"""State that pyswarmd holds only in memory is resent to each new pyswarmd process."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from lib.patience import PATIENCE_SECONDS

from pyswarm.proto import supervisor_client
from pyswarm.proto.supervisor_client import tell_each_supervisor


class Teller:
    def __init__(self) -> None:
        self.is_heard = True
        self.told = 0
        self._news = asyncio.Event()

    async def tell(self) -> bool:
        self.told += 1
        self._news.set()
        return self.is_heard

    async def until_told(self, times: int) -> None:
        async with asyncio.timeout(PATIENCE_SECONDS):
            while self.told < times:
                self._news.clear()
                await self._news.wait()


@asynccontextmanager
async def telling(socket: Path) -> AsyncIterator[Teller]:
    teller = Teller()
    running = asyncio.create_task(tell_each_supervisor(socket, teller.tell))
    try:
        yield teller
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


@asynccontextmanager
async def a_supervisor(socket: Path) -> AsyncIterator[None]:
    """Listens as a new pyswarmd does: in the place of what one that was killed has left."""
    socket.unlink(missing_ok=True)
    async with await asyncio.start_unix_server(lambda _, writer: writer.close(), str(socket)):
        yield


@pytest.fixture(autouse=True)
def looks(monkeypatch: pytest.MonkeyPatch) -> asyncio.Semaphore:
    """Released each time the socket is polled."""
    looks, look = asyncio.Semaphore(0), supervisor_client._identity

    def counted(socket: Path) -> tuple[int, int] | None:
        looks.release()
        return look(socket)

    monkeypatch.setattr(supervisor_client, "_identity", counted)
    # Files are stamped every 10 ms at worst: in three looks, so that no socket is taken for the one before it.
    monkeypatch.setattr(supervisor_client, "LOOK_SECONDS", 0.005)
    return looks


async def test_each_supervisor_is_told_once(tmp_path: Path, looks: asyncio.Semaphore):
    socket = tmp_path / "pyswarmd.sock"
    async with telling(socket) as teller:
        for number in (1, 2, 3):
            async with a_supervisor(socket):
                await teller.until_told(number)
                while not looks.locked():
                    await looks.acquire()
                for _ in range(3):
                    await looks.acquire()
                assert teller.told == number


async def test_a_supervisor_that_has_not_answered_is_told_again(tmp_path: Path):
    socket = tmp_path / "pyswarmd.sock"
    async with telling(socket) as teller:
        teller.is_heard = False
        async with a_supervisor(socket):
            await teller.until_told(3)
