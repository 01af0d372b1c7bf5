"""pyswarmd and a locked manager: it waits for the key, keeps it in memory alone, and starts the manager with it."""

import asyncio
import json
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.node.node_record import NodeRecord
from pyswarm.proto.errors import FailedPrecondition, Locked
from pyswarm.proto.paths import NodePaths
from pyswarm.worker import node_file
from pyswarm.worker.supervisor import daemons
from pyswarm.worker.supervisor.membership import Membership
from pyswarm.worker.supervisor.requests import ForceNewCluster, Leave, Readdress, Unlock, UnlockKeys
from pyswarm.worker.supervisor.server import SupervisorServer

pytestmark = pytest.mark.long

TESTS = Path(__file__).parents[2]
MANAGER = NodeRecord(node_id="n1", cluster_id="c1", role="manager", advertise_addr="a")
RIGHT, WRONG, NEXT = "SWMKEY-1-right", "SWMKEY-1-wrong", "SWMKEY-1-next"


async def ignore_progress(_: str) -> None:
    """Discard progress messages."""


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Membership]:
    """pyswarmd on a manager's machine, after a boot."""
    monkeypatch.setenv("PYTHONPATH", str(TESTS))
    monkeypatch.setitem(daemons.MODULES, "pyswarm-manager", "lib.stub_daemons.locked_daemon")
    paths = NodePaths(tmp_path)
    (tmp_path / "right-key").write_text(RIGHT)
    node_file.write(paths.node_file, MANAGER)
    membership = Membership(paths)
    server = SupervisorServer(paths, membership)
    await server.start()
    membership.daemons.manager.start()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await membership.daemons.manager.locked.wait()
        yield membership
    await membership.daemons.manager.stop()
    await server.close()


async def test_a_locked_manager_waits_for_its_key(node: Membership):
    assert node.daemons.manager.process is None
    assert (await node.status())["locked"] is True
    with pytest.raises(Locked, match="does not open") as refused:
        await node.unlock(Unlock(WRONG), ignore_progress)
    assert refused.value.remedy
    assert (await node.status())["locked"] is True
    assert node.daemons.manager.unlock_keys == ()

    await node.unlock(Unlock(RIGHT), ignore_progress)
    assert (await node.status())["locked"] is False
    assert node.daemons.manager.process is not None
    with pytest.raises(FailedPrecondition, match="not locked"):
        await node.unlock(Unlock(RIGHT), ignore_progress)


async def test_unlock_may_arrive_before_the_manager_reports_that_it_is_locked(node: Membership):
    await node.daemons.manager.stop()
    node.daemons.manager.start()
    assert not node.daemons.manager.locked.is_set()
    await node.unlock(Unlock(RIGHT), ignore_progress)
    assert node.daemons.manager.process is not None


async def test_a_manager_that_crashes_is_started_again_with_the_key(node: Membership):
    await node.unlock(Unlock(RIGHT), ignore_progress)
    first = node.daemons.manager.process
    assert first is not None
    node.daemons.has_joined.clear()
    first.signal(signal.SIGKILL)
    await node.daemons.has_joined.wait()
    assert node.daemons.manager.process not in (None, first)


async def test_the_manager_restarts_with_the_key_that_it_last_reported(node: Membership, tmp_path: Path):
    await node.unlock(Unlock(RIGHT), ignore_progress)
    (tmp_path / "right-key").write_text(NEXT)
    await node.unlock_keys(UnlockKeys((RIGHT, NEXT)))
    node.daemons.has_joined.clear()
    process = node.daemons.manager.process
    assert process is not None
    process.signal(signal.SIGKILL)
    await node.daemons.has_joined.wait()


async def test_the_key_is_in_no_file_no_command_line_and_no_environment(node: Membership, tmp_path: Path):
    await node.unlock(Unlock(RIGHT), ignore_progress)
    (tmp_path / "right-key").unlink()
    process = node.daemons.manager.process
    assert process is not None
    seen = [Path(f"/proc/{process.pid}/{name}").read_bytes() for name in ("cmdline", "environ")]
    written = [file.read_bytes() for file in tmp_path.rglob("*") if file.is_file()]
    assert not [content for content in (*seen, *written) if RIGHT.encode() in content]


@pytest.mark.parametrize(
    ("operation", "asked"), [("force_new_cluster", ForceNewCluster({})), ("readdress", Readdress("b"))]
)
async def test_operations_that_start_the_manager_are_refused_while_it_is_locked(
    node: Membership, operation: str, asked: ForceNewCluster | Readdress
):
    with pytest.raises(Locked) as refused:
        await getattr(node, operation)(asked, ignore_progress)
    assert "pyswarm unlock" in refused.value.remedy
    assert node.record() == MANAGER


async def test_a_node_that_leaves_forgets_the_key(node: Membership):
    await node.unlock(Unlock(RIGHT), ignore_progress)
    await node.leave(Leave(force=True), ignore_progress)
    assert node.daemons.manager.unlock_keys == ()
    assert (await node.status())["locked"] is False


async def test_a_request_that_fails_is_logged_without_its_arguments(
    node: Membership, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
):
    async def broken(*_: object) -> None:
        raise RuntimeError("a fault of ours")

    monkeypatch.setattr(node, "unlock", broken)
    reader, writer = await asyncio.open_unix_connection(str(node._paths.supervisor_socket))
    writer.write(json.dumps({"op": "unlock", "key": RIGHT}).encode() + b"\n")
    answer = json.loads(await reader.readline())
    writer.close()
    assert (answer["ok"], answer["code"]) == (False, "internal")
    assert "a request failed" in caplog.text
    assert RIGHT not in caplog.text
