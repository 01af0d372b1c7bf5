"""The only manager returns with a new MAC address: its nodes reach it late, and no container is replaced.

Runs on a virtual clock, so an outage of any length takes milliseconds.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator

import pytest
from lib.cluster_sim.lone_manager import REPLICAS, LoneManager
from lib.sim.virtual_time import VirtualLoop

from pyswarm.common.heartbeat_timing import OUTAGE_RECONNECT_SECONDS, grace_seconds

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


def played(scenario: Callable[[LoneManager], Awaitable[None]]) -> None:
    async def play() -> None:
        cluster = LoneManager(seed=7)
        await cluster.start()
        try:
            await scenario(cluster)
        finally:
            await cluster.stop()

    loop = VirtualLoop()
    loop.run_until_complete(play())
    loop.close()


@pytest.mark.parametrize("seconds", [5.0, 12.0, 20.0, 45.0])
def test_no_container_is_replaced_however_long_the_manager_was_away(seconds: float):
    async def scenario(cluster: LoneManager) -> None:
        before = cluster.running()
        await cluster.lose_manager(seconds)
        await cluster.pass_time(2 * OUTAGE_RECONNECT_SECONDS)
        assert cluster.running() == before

    played(scenario)


def test_the_next_leader_grants_the_same_grace_period_if_the_first_fails_at_once():
    async def scenario(cluster: LoneManager) -> None:
        before = cluster.running()
        await cluster.lose_manager(5.0)
        await cluster.pass_time(1.0)
        await cluster._leader_change()
        await cluster.pass_time(2 * OUTAGE_RECONNECT_SECONDS)
        assert cluster.running() == before

    played(scenario)


def test_a_node_lost_during_the_outage_is_declared_down_eventually_and_a_later_one_at_once():
    async def scenario(cluster: LoneManager) -> None:
        by_node = list(dict.fromkeys(cluster.running().values()))
        lost, later = (cluster.agents[node_id] for node_id in by_node[:2])
        lost.cut_power()
        await cluster.lose_manager(5.0)
        await cluster.until(lambda: len(cluster.running()) == REPLICAS, seconds=OUTAGE_RECONNECT_SECONDS + 10)
        later.cut_power()
        took = await cluster.until(lambda: len(cluster.running()) == REPLICAS, seconds=30)
        assert took < grace_seconds(0.5) + 3, "the containers of the simulation take up to 2 s to start"

    played(scenario)
