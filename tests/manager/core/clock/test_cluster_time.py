"""Managers whose clocks jump: which time they decide by, who steps down, and which nodes are marked or excused.

Real monitors and a real dispatcher, on a virtual clock.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from lib.scale.machines import FakeMachine
from lib.scale.sessions import Leader, SettableClock, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node

from pyswarm.common.heartbeat_timing import OUTAGE_RECONNECT_SECONDS
from pyswarm.manager.core.clock.agreement import SETTLE_SECONDS
from pyswarm.manager.core.clock.cluster_clock import ClusterClock
from pyswarm.manager.core.dispatcher.clock_skew import CLEAR_AFTER_SECONDS
from pyswarm.manager.member.clock_monitor import ClockMonitor
from pyswarm.manager.raft.port import Leadership, Member
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.states import NodeState

DAY = 24 * 3600.0
FAR = pytest.mark.parametrize("seconds", [100 * DAY, -100 * DAY], ids=["ahead", "back"])


class Manager:
    """Implements `RaftGroup`."""

    def __init__(self, world: "World", name: str, offset: float) -> None:
        self._world = world
        self.member = Member(name, name, "", "")
        self.system = SettableClock(offset)
        self.clock = ClusterClock(self.system)
        self.monitor = ClockMonitor(self.clock, node_id=name, agents=self._agents)
        self.yields = False
        self.is_cut_off = False

    def _agents(self):
        edge = self._world.leader.edge
        return edge.nodes.clocks if edge is not None and self is self._world.managers[0] else None

    @property
    def error(self) -> float:
        return round(self.clock.now() - SettableClock().now())

    @property
    def leadership(self) -> Leadership:
        return Leadership(1, self._world.leads, self._world.leads == self.member, is_ready=True)

    def members(self) -> tuple[Member, ...]:
        return tuple(manager.member for manager in self._world.managers)

    def reachable(self) -> frozenset[str]:
        return frozenset([self.member.raft_id] if self.is_cut_off else [each.raft_id for each in self.members()])

    def yield_elections(self, should_yield: bool) -> None:
        self.yields = should_yield

    async def transfer_leadership(self, to: Member | None = None) -> None:
        assert to is not None
        self._world.leads = to


class World:
    """m1 leads at first and keeps the dispatcher throughout."""

    def __init__(self, leader: Leader, offsets: list[float]) -> None:
        self.leader = leader
        self.managers = [Manager(self, f"m{number}", offset) for number, offset in enumerate(offsets, start=1)]
        self.leads = self.managers[0].member
        self.agents: dict[str, FakeMachine] = {}

    async def exchange_samples(self) -> None:
        while True:
            connected = [manager for manager in self.managers if not manager.is_cut_off]
            for sender in connected:
                for receiver in connected:
                    if receiver is not sender:
                        receiver.monitor.received(sender.member, sender.monitor.sample())
            await time_passes(1.0)

    def set_worker_clock(self, name: str, seconds: float) -> None:
        self.agents[name].next_heartbeat.time = SettableClock(seconds).now()

    def skewed(self) -> dict[str, str]:
        return {node.id: each.message for node in self.leader.store.view.nodes() for each in node.status.conditions}

    def down(self) -> set[str]:
        return {node.id for node in self.leader.store.view.nodes() if node.status.state is NodeState.DOWN}


@asynccontextmanager
async def a_world(*offsets: float, workers: int = 0) -> AsyncIterator[World]:
    """Managers that start with these errors of their clocks. All certificates last for 90 days."""
    names = [*(f"m{n + 1}" for n in range(len(offsets))), *(f"w{n + 1}" for n in range(workers))]
    async with leader_of([a_cluster(), *map(a_node, names)]) as leader:
        world = World(leader, list(offsets))
        await leader.lead(world.managers[0].clock)
        leader.start(world.exchange_samples())
        for manager in world.managers:
            leader.start(manager.monitor.run(manager))
        now = SettableClock().now()
        for name in names:
            world.agents[name] = FakeMachine(
                leader, "10.0.0.1", name, node_id=name, expires_at=now + 90 * DAY, time=now
            )
        await time_passes(2.5)
        yield world


@pytest.mark.long
@on_a_virtual_clock
@FAR
async def test_a_leader_whose_clock_jumps_keeps_the_time_steps_down_and_loses_no_node(seconds: float):
    async with a_world(0, 0, 0, workers=1) as world:
        first, second, _ = world.managers
        first.system.offset = seconds
        assert first.error == 0
        await time_passes(2 * SETTLE_SECONDS)
        assert (first.error, first.yields, world.leads) == (0, True, second.member)
        assert world.skewed() == {
            "m1": f"its clock is 100 days {'ahead of' if seconds > 0 else 'behind'} the cluster's"
        }
        assert all(agent.has_session for agent in world.agents.values())
        first.system.offset = 0.0
        await time_passes(CLEAR_AFTER_SECONDS + 3.0)
        assert (first.yields, world.skewed()) == (False, {})


@on_a_virtual_clock
async def test_leadership_goes_to_a_manager_whose_clock_is_right():
    async with a_world(0, 0, 0, 0, 0) as world:
        world.managers[0].system.offset = world.managers[1].system.offset = DAY
        await time_passes(3.9)
        assert world.leads == world.managers[2].member


@pytest.mark.long
@on_a_virtual_clock
@pytest.mark.parametrize(("managers", "workers", "leads"), [(2, 0, "m2"), (1, 1, "m1"), (1, 3, "m1")])
async def test_with_few_managers_the_clock_that_jumped_is_the_wrong_one(managers: int, workers: int, leads: str):
    async with a_world(*[0] * managers, workers=workers) as world:
        world.managers[0].system.offset = 100 * DAY
        await time_passes(2 * SETTLE_SECONDS)
        assert (world.managers[0].error, list(world.skewed()), world.leads.node_id) == (0, ["m1"], leads)


@pytest.mark.long
@on_a_virtual_clock
@pytest.mark.parametrize(("managers", "workers"), [(3, 1), (2, 0), (1, 2), (1, 0)])
async def test_clocks_that_are_corrected_together_are_followed_without_alarm(managers: int, workers: int):
    async with a_world(*[0] * managers, workers=workers) as world:
        for manager in world.managers:
            manager.system.offset = DAY
        for name in world.agents:
            world.set_worker_clock(name, DAY)
        await time_passes(SETTLE_SECONDS - 1.0)
        assert ({manager.error for manager in world.managers}, world.skewed()) == ({0}, {})
        await time_passes(4.0)
        assert ({manager.error for manager in world.managers}, world.skewed()) == ({DAY}, {})
        assert world.leads.node_id == "m1"


@on_a_virtual_clock
@pytest.mark.parametrize("others", [1, 2])
async def test_a_manager_that_starts_with_a_wrong_clock_takes_the_time_from_the_first_handshake(others: int):
    async with a_world(*[0] * others, 0) as world:
        restarted = Manager(world, "m9", 100 * DAY)
        restarted.monitor.received(world.managers[0].member, world.managers[0].monitor.sample())
        assert restarted.error == 0


@on_a_virtual_clock
async def test_a_manager_that_is_cut_off_does_not_follow_its_own_clock():
    async with a_world(0, 0, 0) as world:
        alone = world.managers[2]
        alone.is_cut_off, alone.system.offset = True, DAY
        await time_passes(2 * SETTLE_SECONDS)
        assert alone.error == 0


@on_a_virtual_clock
async def test_workers_cannot_set_the_time_but_stop_a_manager_they_outvote_from_issuing_certificates():
    async with a_world(DAY, workers=2) as world:
        await time_passes(2 * SETTLE_SECONDS)
        (manager,) = world.managers
        assert (manager.error, list(world.skewed())) == (DAY, ["m1"])
        with pytest.raises(Unavailable, match="24 hours ahead of"):
            manager.monitor.check_trusted()


@on_a_virtual_clock
async def test_the_condition_does_not_flap_around_the_tolerance():
    async with a_world(0, 0, 0, workers=1) as world:
        for seconds, expected in ((25, []), (35, ["w1"]), (25, ["w1"]), (5, [])):
            world.set_worker_clock("w1", seconds)
            await time_passes(CLEAR_AFTER_SECONDS + 3.0)
            assert list(world.skewed()) == expected


@pytest.mark.long
@on_a_virtual_clock
@pytest.mark.parametrize(("seconds", "is_excused"), [(100 * DAY, True), (120.0, False), (0.0, False)])
async def test_a_silent_worker_gets_more_time_only_if_its_clock_can_break_tls(seconds: float, is_excused: bool):
    async with a_world(0, 0, 0, workers=1) as world:
        world.set_worker_clock("w1", seconds)
        await time_passes(4.0)
        world.agents["w1"].disconnect()
        await time_passes(5.0)
        assert world.down() == (set() if is_excused else {"w1"})
        await time_passes(OUTAGE_RECONNECT_SECONDS + 10.0)
        assert world.down() == {"w1"}


@pytest.mark.long
@on_a_virtual_clock
@pytest.mark.parametrize(("managers", "wrong", "silent"), [(3, 1, "m2"), (1, 0, "w1")], ids=["its own", "the leader's"])
async def test_a_node_blocked_by_a_managers_clock_skew_is_not_declared_down(managers: int, wrong: int, silent: str):
    async with a_world(*[0] * managers, workers=2) as world:
        world.managers[wrong].system.offset = 100 * DAY
        world.agents[silent].disconnect()
        await time_passes(3 * OUTAGE_RECONNECT_SECONDS)
        assert world.down() == set()
        world.managers[wrong].system.offset = 0.0
        await time_passes(OUTAGE_RECONNECT_SECONDS)
        assert world.down() == {silent}


@on_a_virtual_clock
async def test_a_node_that_is_refused_for_its_expired_certificate_has_time_to_renew_it():
    async with a_world(0) as world:
        expires_at = SettableClock().now() + 1.0
        world.agents["m1"].disconnect()
        await asyncio.sleep(0)
        refused = FakeMachine(world.leader, "10.0.0.1", "m1", node_id="m1", expires_at=expires_at)
        await time_passes(OUTAGE_RECONNECT_SECONDS)
        assert ("expired" in str(refused.error), world.down()) == (True, set())
