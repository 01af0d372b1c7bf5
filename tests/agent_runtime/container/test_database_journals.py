"""The journal of a database file that is mounted alone reaches the next task's container."""

from pathlib import Path

import pytest
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

APPEND = "echo -n $0 >> /srv/app.db-wal; cat /srv/app.db-wal; echo"
CHECKPOINT = "cat /srv/app.db-wal >> /srv/app.db; rm /srv/app.db-wal"


async def create(host: RuntimeHost, name: str, database: Path, script: str = APPEND) -> None:
    mounts = [types.Mount(type=types.BIND, source=str(database), target="/srv/app.db")]
    await host.create(name, "sh", "-ec", script, name, mounts=mounts, labels={"pyswarm.task": name})


async def run(host: RuntimeHost, name: str) -> list[str]:
    await host.stub.StartContainer(pb.ContainerId(id=name))
    await host.wait(name)
    return await host.lines(name)


@pytest.fixture
def database(tmp_path: Path) -> Path:
    (tmp_path / "app.db").touch()
    return tmp_path / "app.db"


async def test_the_journal_outlives_a_change_and_a_removal(shared_host: RuntimeHost, database: Path) -> None:
    for name in "ab":
        await create(shared_host, name, database)
    assert [await run(shared_host, name) for name in "ab"] == [["a"], ["ab"]]

    for name in "ba":
        await shared_host.remove(name)
    await create(shared_host, "c", database)
    assert await run(shared_host, "c") == ["abc"]


@pytest.mark.parametrize("change", ["checkpoint", "replacement"])
async def test_no_journal_returns_once_the_file_has_changed(
    shared_host: RuntimeHost, database: Path, change: str
) -> None:
    await create(shared_host, "a", database)
    await run(shared_host, "a")
    if change == "checkpoint":
        await create(shared_host, "b", database, CHECKPOINT)
        await run(shared_host, "b")
        assert database.read_text() == "a"
    else:
        await shared_host.remove("a")
        database.write_text("from a backup")

    await create(shared_host, "c", database)
    assert await run(shared_host, "c") == ["c"]
