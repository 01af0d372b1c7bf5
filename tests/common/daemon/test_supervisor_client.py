"""State that pyswarmd holds only in memory is resent to each new pyswarmd process."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.daemon import supervisor_client
from pyswarm.common.daemon.supervisor_client import notify_each_supervisor


class Notifier:
    def __init__(self) -> None:
        self.is_heard = True
        self.calls = 0
        self._called = asyncio.Event()

    async def notify(self) -> bool:
        self.calls += 1
        self._called.set()
        return self.is_heard

    async def until_called(self, times: int) -> None:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while self.calls < times:
                self._called.clear()
                await self._called.wait()


@asynccontextmanager
async def notifying(socket: Path) -> AsyncIterator[Notifier]:
    notifier = Notifier()
    running = asyncio.create_task(notify_each_supervisor(socket, notifier.notify))
    try:
        yield notifier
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
def polls(monkeypatch: pytest.MonkeyPatch) -> asyncio.Semaphore:
    """Released each time the socket is polled."""
    polls, look = asyncio.Semaphore(0), supervisor_client._identity

    def counted(socket: Path) -> tuple[int, int] | None:
        polls.release()
        return look(socket)

    monkeypatch.setattr(supervisor_client, "_identity", counted)
    # Files are stamped every 10 ms at worst: in three polls, so that no socket is taken for the one before it.
    monkeypatch.setattr(supervisor_client, "POLL_SECONDS", 0.005)
    return polls


async def test_each_supervisor_is_notified_once(tmp_path: Path, polls: asyncio.Semaphore):
    socket = tmp_path / "pyswarmd.sock"
    async with notifying(socket) as notifier:
        for number in (1, 2, 3):
            async with a_supervisor(socket):
                await notifier.until_called(number)
                while not polls.locked():
                    await polls.acquire()
                for _ in range(3):
                    await polls.acquire()
                assert notifier.calls == number


async def test_an_unanswered_notification_is_retried(tmp_path: Path):
    socket = tmp_path / "pyswarmd.sock"
    async with notifying(socket) as notifier:
        notifier.is_heard = False
        async with a_supervisor(socket):
            await notifier.until_called(3)
