"""pyswarmd applies the assigned role: no state of an earlier manager remains, and changes do not interleave."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.node.node_record import Bootstrap, ManagerAddress, NodeRecord
from pyswarm.proto.paths import NodePaths
from pyswarm.worker import node_file
from pyswarm.worker.supervisor import daemons
from pyswarm.worker.supervisor.membership import Membership
from pyswarm.worker.supervisor.requests import Managers, SetRole
from pyswarm.worker.supervisor.server import SupervisorServer

pytestmark = pytest.mark.long

TESTS = Path(__file__).parents[2]
WORKER = NodeRecord(node_id="n1", cluster_id="c1", role="worker", managers=(ManagerAddress("n2", "other:2377"),))


class Node(Membership):
    """Records each manager that starts."""

    def __init__(self, paths: NodePaths) -> None:
        super().__init__(paths)
        self.paths = paths
        self.begun: asyncio.Queue[tuple[int, NodeRecord | None]] = asyncio.Queue()

    async def joined(self) -> dict[str, Any]:
        process = self.daemons.manager.process
        assert process is not None
        self.begun.put_nowait((process.pid, self.record()))
        return await super().joined()


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    """pyswarmd on a worker."""
    monkeypatch.setenv("PYTHONPATH", str(TESTS))
    monkeypatch.setitem(daemons.MODULES, "pyswarm-manager", "lib.stub_daemons.plain_daemon")
    paths = NodePaths(tmp_path)
    node_file.write(paths.node_file, WORKER)
    node = Node(paths)
    server = SupervisorServer(paths, node)
    await server.start()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        yield node
    await node.daemons.manager.stop()
    await server.close()


async def test_a_promoted_worker_runs_a_manager_that_joins_the_others(node: Node):
    (node.paths.manager / "left by a crash").mkdir(parents=True)
    node.paths.certificates.mkdir()
    await node.role(SetRole("manager", 1))
    _, record = await node.begun.get()
    assert (record.role, record.promotions) == ("manager", 1)
    assert record.bootstrap == Bootstrap("join", "other:2377")
    assert record.raft_id
    assert [path.name for path in node.paths.manager.iterdir()] == ["sealing"]
    assert node.paths.certificates.exists()


async def test_a_manager_that_missed_its_demotion_is_replaced_by_one_that_joins_again(node: Node):
    await node.role(SetRole("manager", 1))
    first, before = await node.begun.get()
    await node.role(SetRole("manager", 1))
    assert node.daemons.manager.process is not None
    assert node.daemons.manager.process.pid == first, "the same request changes nothing"
    await node.role(SetRole("manager", 2))
    second, after = await node.begun.get()
    assert second != first
    assert after.raft_id != before.raft_id


async def test_a_promotion_waits_for_the_demotion_before_it(node: Node):
    await node.role(SetRole("manager", 1))
    first, _ = await node.begun.get()
    demotion = node.role(SetRole("worker", 1))
    promotion = node.role(SetRole("manager", 2))
    await asyncio.gather(demotion, promotion)
    second, record = await node.begun.get()
    assert (second != first, record.role) == (True, "manager")
    assert (node.paths.manager / "sealing").exists()


async def test_the_next_pyswarmd_completes_a_demotion_interrupted_by_a_crash(node: Node):
    await node.role(SetRole("manager", 1))
    await node.begun.get()
    manager = node.daemons.manager.process
    assert manager is not None
    # pyswarmd wrote the new role, and ended before the manager had.
    node_file.write(node.paths.node_file, replace(WORKER, promotions=1))
    await node.daemons.manager.stop_supervising()
    following = Membership(node.paths)
    for other in (following.daemons.runtime, following.daemons.worker):
        other.start = lambda: None  # type: ignore[method-assign]
    await following.resume()
    await manager.ended()
    assert not node.paths.manager.exists()


async def test_a_manager_list_update_during_a_role_change_is_not_lost(node: Node, monkeypatch: pytest.MonkeyPatch):
    """The manager list changes at exactly that time, and the worker reports it only once."""
    present = (ManagerAddress("n3", "third:2377"),)
    stop = node.daemons.manager.stop

    async def stop_slowly() -> None:
        await stop()
        await node.managers(Managers(present))

    monkeypatch.setattr(node.daemons.manager, "stop", stop_slowly)
    await node.role(SetRole("manager", 1))
    _, record = await node.begun.get()
    assert (record.managers, record.bootstrap.remote) == (present, "third:2377")
