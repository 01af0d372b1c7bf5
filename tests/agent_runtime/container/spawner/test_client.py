"""The spawner client, against a spawner that is slow, disconnects, or answers a previous daemon's requests."""

import asyncio
import fcntl
import os
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import closing
from pathlib import Path

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.container.record import ExitRecord
from pyswarm.agent_runtime.container.spawner import client as client_module
from pyswarm.agent_runtime.container.spawner import protocol
from pyswarm.agent_runtime.container.spawner.client import SpawnerClient, StartFailed
from pyswarm.proto.errors import Unavailable

MORE_THAN_A_SOCKET_HOLDS = 2000


class FakeSpawner:
    """A spawner that sends and reads messages only when the test calls for it."""

    def __init__(self, directory: Path) -> None:
        self.ended: asyncio.Queue[str] = asyncio.Queue()
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listener.bind(str(directory / "spawner.sock"))
        self._listener.listen()
        self.client = SpawnerClient(
            directory, directory / "log", native=False, on_exit=self._on_exit, on_lost=lambda: None
        )

    def _on_exit(self, container_id: str, _ended: ExitRecord | None) -> None:
        self.ended.put_nowait(container_id)

    async def connect(self, *containers: str, features: Mapping[str, bool] = {"accepts_pauses": True}) -> None:
        connecting = asyncio.create_task(self.client.connect())
        self.connection, _ = await asyncio.to_thread(self._listener.accept)
        self.send(event="hello", version=protocol.VERSION, pid=1, containers=containers, **features)
        await connecting

    def send(self, **message: object) -> None:
        protocol.send(self.connection, protocol.encode(message))

    def receive(self, messages: int) -> None:
        for _ in range(messages):
            assert protocol.receive(self.connection)[0] is not None

    def close(self) -> None:
        self.client.close()
        self.connection.close()
        self._listener.close()


@pytest.fixture
async def spawner(tmp_path: Path) -> AsyncIterator[FakeSpawner]:
    fake = FakeSpawner(tmp_path)
    await fake.connect("adopted")
    yield fake
    fake.close()


async def fill_socket(client: SpawnerClient) -> asyncio.Future[list[BaseException | None]]:
    """Return when the spawner's socket is full and many senders are waiting."""
    dropping = [asyncio.create_task(client.drop(f"c{number}")) for number in range(MORE_THAN_A_SOCKET_HOLDS)]
    await asyncio.sleep(0)
    return asyncio.gather(*dropping, return_exceptions=True)


@pytest.mark.long
async def test_all_senders_waiting_for_a_slow_spawner_resume(spawner: FakeSpawner) -> None:
    sending = await fill_socket(spawner.client)
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await asyncio.to_thread(spawner.receive, MORE_THAN_A_SOCKET_HOLDS)
        assert set(await sending) == {None}


@pytest.mark.long
async def test_all_waiting_senders_fail_when_the_spawner_disconnects(spawner: FakeSpawner) -> None:
    sending = await fill_socket(spawner.client)
    spawner.connection.close()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        assert {type(error) for error in await sending} == {type(None), Unavailable}


async def test_a_spawner_that_cannot_start_is_not_reported_as_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon replaces a lost spawner at once, so it would start failing ones in an endless loop."""
    losses: list[None] = []
    client = SpawnerClient(
        tmp_path, tmp_path / "log", native=False, on_exit=lambda *_: None, on_lost=lambda: losses.append(None)
    )
    with Path("/bin/false").open("rb") as program:
        monkeypatch.setattr(client_module, "_read_only_program", lambda: fcntl.fcntl(program, fcntl.F_DUPFD, 100))
        for _ in range(2):
            with pytest.raises(Unavailable, match="exited at startup"):
                await client.connect()
    client.close()
    assert losses == []


async def test_a_start_that_fails_after_its_daemon_died_is_an_exit_for_the_next_daemon(spawner: FakeSpawner) -> None:
    spawner.send(event="failed", id="adopted", index=70, errno=2)
    spawner.send(event="failed", id="given up long ago", index=70, errno=2)
    spawner.send(event="exit", id="last", status=0)
    async with asyncio.timeout(TIMEOUT_SECONDS):
        assert [await spawner.ended.get(), await spawner.ended.get()] == ["adopted", "last"]


@pytest.mark.kernel
async def test_a_spawner_continues_when_it_cannot_log_to_a_full_disk(tmp_path: Path) -> None:
    (tmp_path / "log").symlink_to("/dev/full")
    client = SpawnerClient(tmp_path, tmp_path / "log", native=False, on_exit=lambda *_: None, on_lost=lambda: None)
    await client.connect()
    with Path(os.devnull).open() as no_cgroup:
        for _ in range(2):
            with pytest.raises(StartFailed):
                await client.execute("box/1", [no_cgroup.fileno()] * 4, into_cgroup=True)
    client.close()


@pytest.mark.kernel
@pytest.mark.parametrize("may_start", [True, False])
async def test_a_spawner_that_exits_without_accepting_counts_as_none(tmp_path: Path, may_start: bool) -> None:
    """A spawner without containers exits when its daemon leaves, and the next daemon may connect just before that."""
    losses: list[None] = []
    client = SpawnerClient(
        tmp_path, tmp_path / "log", native=False, on_exit=lambda *_: None, on_lost=lambda: losses.append(None)
    )
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(str(tmp_path / "spawner.sock"))
        listener.listen()
        asyncio.get_running_loop().call_soon(listener.close)
        await client.connect(may_start=may_start)
    assert (client.pid is not None, losses) == (may_start, [])
    client.close()


async def test_a_spawner_that_cannot_be_taken_over_is_refused(tmp_path: Path) -> None:
    fake = FakeSpawner(tmp_path)
    with closing(fake), pytest.raises(Unavailable, match="Reboot this node"):
        await fake.connect("old", features={})
