"""A manager without a leader, on a virtual clock."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from lib.monitoring.notifier_cluster import NotifierCluster, notifier_cluster
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock

from pyswarm.manager.features.alerts.leaderless import FILE_NAME, TURN_SECONDS, LeaderlessNotifier
from pyswarm.manager.raft.port import Member


@asynccontextmanager
async def manager_process(cluster: NotifierCluster, directory: Path) -> AsyncIterator[None]:
    notifier = LeaderlessNotifier(
        store=cluster.store,
        consensus=cluster.consensus,
        clock=cluster.clock,
        directory=directory,
        deliver=cluster.deliver,
    )
    async with asyncio.TaskGroup() as group:
        task = group.create_task(notifier.run())
        yield
        task.cancel()


def labels(cluster: NotifierCluster, destination: str = "mail") -> list[str]:
    return [body.partition(":")[0] for body in cluster.bodies(destination)]


@on_a_virtual_clock
async def test_an_outage_gives_one_message_and_one_resolution_even_across_restarts(tmp_path: Path) -> None:
    async with notifier_cluster(has_leader_loop=False) as cluster:
        await cluster.add_destination("monitor", is_heartbeat=True)
        await cluster.consensus.add_member(Member("zz", "n1", "", ""))
        cluster.consensus.lose_quorum()
        cluster.consensus.lose_leadership()
        async with manager_process(cluster, tmp_path):
            await elapse(59)
            assert not cluster.received
            await elapse(20)
            (received,) = cluster.received
            assert "reaches 1 of 2 managers, and a quorum needs 2. Unreachable: " in received.message.body
            assert "Next: pyswarm raft status" in received.message.body
        async with manager_process(cluster, tmp_path):
            await elapse(100)
            cluster.consensus.lead_again()
            await elapse(10)
            cluster.consensus.lose_leadership()
            await elapse(100)
        cluster.consensus.lead_again()
        async with manager_process(cluster, tmp_path):
            await elapse(60)
        assert labels(cluster) == ["CRITICAL", "RESOLVED"]
        assert not cluster.bodies("monitor")
        assert not (tmp_path / FILE_NAME).exists()


@on_a_virtual_clock
async def test_a_manager_waits_for_a_reachable_one_with_a_lower_id(tmp_path: Path) -> None:
    async with notifier_cluster(has_leader_loop=False) as cluster, manager_process(cluster, tmp_path):
        await cluster.consensus.add_member(Member("", "n1", "", ""))
        cluster.consensus.lose_leadership()
        await elapse(TURN_SECONDS)
        assert not cluster.received
        await elapse(80)
        assert labels(cluster) == ["CRITICAL"]


@on_a_virtual_clock
async def test_an_outage_that_could_not_be_sent_is_reported_afterwards(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_text("damaged")
    async with notifier_cluster(has_leader_loop=False) as cluster, manager_process(cluster, tmp_path):
        cluster.down.add("mail")
        cluster.consensus.lose_leadership()
        await elapse(100)
        cluster.consensus.lead_again()
        await elapse(60)
        cluster.down.clear()
        await elapse(400)
        assert labels(cluster) == ["FIRED AND RESOLVED"]


@on_a_virtual_clock
async def test_a_silenced_outage_gives_nothing(tmp_path: Path) -> None:
    async with notifier_cluster(has_leader_loop=False) as cluster, manager_process(cluster, tmp_path):
        await cluster.silence("NoLeader", 120)
        cluster.consensus.lose_leadership()
        await elapse(100)
        cluster.consensus.lead_again()
        await elapse(100)
        assert not cluster.received
