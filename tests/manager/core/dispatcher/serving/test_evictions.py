"""The leader holds evictions back while many nodes are silent or heartbeats arrive late, and paces them afterwards."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

import pytest
from lib.raft.single_node import SingleNodeConsensus
from lib.scale.sessions import LoopClock, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node
from lib.util.entropy import SeededEntropy

from pyswarm.common.heartbeat_timing import grace_seconds
from pyswarm.manager.core.dispatcher.serving.node_watch import NodeWatch
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.states import NodeState

TIMEOUT = grace_seconds(0.5)


class Cluster:
    """A leader's node watch, and nodes that send it heartbeats while time passes."""

    def __init__(self, size: int) -> None:
        self.ids = [f"n{number:03}" for number in range(size)]
        self.store = Store()
        self.consensus = SingleNodeConsensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=LoopClock(), entropy=SeededEntropy(1))
        self.watch = NodeWatch(store=self.store, writer=self.writer, clock=LoopClock(), entropy=SeededEntropy(2))
        self._sessions: dict[str, str] = {}

    async def open(self, node_ids: Iterable[str]) -> None:
        for node_id in node_ids:
            self._sessions[node_id], _ = await self.watch.register(node_id, NodeDescription(hostname=node_id), "")

    async def run_for(self, seconds: float, *, silent: Iterable[str] = ()) -> None:
        beating = sorted(set(self.ids) - set(silent))
        for _ in range(round(seconds / 0.5)):
            for node_id in beating:
                self.watch.beat(node_id, self._sessions[node_id])
            await time_passes(0.5)

    def delay_commits(self, seconds: float) -> None:
        propose = self.consensus.propose

        async def slow(payload: bytes, *, timeout_seconds: float = 10.0) -> tuple[int, bytes]:
            await time_passes(seconds)
            return await propose(payload, timeout_seconds=timeout_seconds)

        self.consensus.propose = slow  # type: ignore[method-assign]

    def in_state(self, state: NodeState) -> list[str]:
        return sorted(node.id for node in self.store.view.nodes() if node.status.state is state)


@asynccontextmanager
async def cluster_of(size: int) -> AsyncIterator[Cluster]:
    cluster = Cluster(size)
    await cluster.writer.write([Create(a_cluster(version=0)), *(Create(a_node(id, version=0)) for id in cluster.ids)])
    running = asyncio.create_task(cluster.watch.run())
    try:
        await cluster.open(cluster.ids)
        await cluster.run_for(1)
        yield cluster
        assert not running.done()
    finally:
        running.cancel()
        await asyncio.wait([running])


@on_a_virtual_clock
async def test_two_of_five_nodes_are_down_after_one_timeout_and_in_one_write():
    async with cluster_of(5) as cluster:
        version = cluster.store.view.version
        await cluster.run_for(4, silent=cluster.ids[:2])
        assert cluster.in_state(NodeState.DOWN) == cluster.ids[:2]
        assert cluster.store.view.version == version + 1


@pytest.mark.long
@on_a_virtual_clock
async def test_nodes_that_all_fall_silent_are_unknown_and_keep_their_sessions():
    async with cluster_of(20) as cluster:
        await cluster.run_for(400, silent=cluster.ids)
        assert cluster.in_state(NodeState.UNKNOWN) == cluster.ids
        await cluster.run_for(1)
        assert cluster.in_state(NodeState.READY) == cluster.ids


@on_a_virtual_clock
async def test_the_first_node_that_returns_from_a_partition_does_not_get_the_others_evicted():
    async with cluster_of(5) as cluster:
        _, slower, dead = cut_off = cluster.ids[:3]
        await cluster.run_for(10, silent=cut_off)
        await cluster.run_for(2, silent=[slower, dead])
        assert cluster.in_state(NodeState.UNKNOWN) == [slower, dead]
        await cluster.run_for(4, silent=[dead])
        assert cluster.in_state(NodeState.DOWN) == [dead]


@pytest.mark.long
@on_a_virtual_clock
async def test_a_lost_zone_is_down_after_the_hold_at_five_nodes_a_second():
    async with cluster_of(60) as cluster:
        zone = cluster.ids[:30]
        await cluster.run_for(TIMEOUT + 14, silent=zone)
        assert cluster.in_state(NodeState.UNKNOWN) == zone
        await cluster.run_for(3, silent=zone)
        assert 10 <= len(cluster.in_state(NodeState.DOWN)) <= 20
        await cluster.run_for(3.5, silent=zone)
        assert cluster.in_state(NodeState.DOWN) == zone


@on_a_virtual_clock
async def test_a_node_gets_longer_while_others_are_late_and_no_longer_afterwards():
    async with cluster_of(20) as cluster:
        straggler, later = cluster.ids[:2]
        await cluster.run_for(10, silent=cluster.ids)
        await cluster.run_for(10, silent=[straggler])
        assert cluster.in_state(NodeState.UNKNOWN) == [straggler]
        await cluster.run_for(25, silent=[straggler])
        assert cluster.in_state(NodeState.DOWN) == [straggler]
        await cluster.run_for(TIMEOUT, silent=[straggler, later])
        assert cluster.in_state(NodeState.DOWN) == [straggler, later]


@on_a_virtual_clock
async def test_a_node_gets_longer_while_the_sessions_of_others_wait_to_be_stored():
    async with cluster_of(20) as cluster, asyncio.TaskGroup() as group:
        straggler, *waiting = silent = cluster.ids[:4]
        await cluster.run_for(0.5, silent=[straggler])
        cluster.delay_commits(TIMEOUT - 0.25)
        for node_id in waiting:
            group.create_task(cluster.watch.register(node_id, NodeDescription(hostname=node_id), "192.0.2.1"))
        await cluster.run_for(12, silent=silent)
        assert cluster.in_state(NodeState.DOWN) == []
        assert straggler in cluster.in_state(NodeState.UNKNOWN)


@pytest.mark.long
@on_a_virtual_clock
async def test_late_heartbeats_lengthen_the_period_of_a_large_cluster_until_they_are_on_time_again():
    async with cluster_of(120) as cluster:
        assert cluster.watch.period_seconds == 0.5
        await cluster.run_for(3, silent=cluster.ids)
        await cluster.run_for(1)
        assert cluster.watch.period_seconds == 2.0
        await cluster.run_for(31)
        assert cluster.watch.period_seconds == 0.5


@pytest.mark.long
@on_a_virtual_clock
async def test_evictions_do_not_pile_up_while_nothing_is_committed():
    async with cluster_of(60) as cluster:
        zone = cluster.ids[:30]
        cluster.consensus.lose_quorum()
        await cluster.run_for(60, silent=zone)
        cluster.consensus.regain_quorum()
        await cluster.run_for(1, silent=zone)
        assert 5 <= len(cluster.in_state(NodeState.DOWN)) <= 15


@on_a_virtual_clock
async def test_a_node_that_answers_while_it_is_being_marked_unknown_ends_up_ready():
    async with cluster_of(20) as cluster:
        cluster.delay_commits(1.5)
        await cluster.run_for(4, silent=cluster.ids)
        await cluster.open(cluster.ids[:10])
        await cluster.run_for(1.5)
        assert cluster.in_state(NodeState.UNKNOWN) == cluster.ids
        await cluster.run_for(4)
        assert cluster.in_state(NodeState.READY) == cluster.ids
