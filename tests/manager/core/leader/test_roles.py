"""Promotion and demotion of nodes: in which order, and never at the cost of the quorum."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest
from lib.managers.features import FEATURES
from lib.managers.stored import until
from lib.managers.strict_failures import StrictFailureLog
from lib.raft.single_node import FAKE_MEMBER, SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node, a_revision, a_service
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.core.leader import roles
from pyswarm.manager.core.leader.leadership import lead
from pyswarm.manager.core.leader.roles import change_role, check_demotion, next_role_change
from pyswarm.manager.raft.port import Member
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

OTHER = Member("raft-m2", "m2", "127.0.0.1:7947", "127.0.0.1:2378")


def with_desired_role(node: Node, role: Role) -> Node:
    return replace(node, spec=replace(node.spec, role=role))


class Consensus(SingleNodeConsensus):
    """Writes go on while it is stuck; no member leaves."""

    is_stuck = False
    never_gone = ""
    """The raft id of a member that is on its way out for ever."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.is_going = asyncio.Event()

    async def remove_member(self, raft_id: str) -> None:
        if self.is_stuck:
            raise Unavailable("no majority would be left")
        if raft_id == self.never_gone:
            self.is_going.set()
            await asyncio.Event().wait()
        await super().remove_member(raft_id)


class Group:
    """A leader and the manager m2, in a store."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.store = Store()
        self.consensus = Consensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)

    async def change(self) -> None:
        await change_role(self.stored, consensus=self.consensus, writer=self.writer)

    async def fill(self, *members: Member) -> "Group":
        await self.writer.write([Create(a_cluster(version=0)), Create(replace(self.node, version=0))])
        for member in members:
            await self.consensus.add_member(member)
        return self

    @property
    def stored(self) -> Node:
        node = self.store.view.node(self.node.id)
        assert node is not None
        return node


@pytest.mark.parametrize(
    ("managers", "reachable", "is_allowed"),
    [
        pytest.param(3, {"m1", "m2", "m3"}, True, id="all are there"),
        pytest.param(3, {"m1", "m2"}, True, id="the one to go is the one that is away"),
        pytest.param(3, {"m1", "m3"}, False, id="one of the two that stay is away"),
        pytest.param(5, {"m1", "m2", "m5"}, False, id="of four that stay two are there"),
        pytest.param(5, {"m1", "m2", "m3"}, True, id="of four that stay three are there"),
        pytest.param(1, {"m1"}, False, id="the last one"),
    ],
)
def test_a_demotion_leaves_a_quorum_of_managers_that_can_be_reached(
    managers: int, reachable: set[str], is_allowed: bool
):
    """Swarm mistake 11: counted are those that stay, and of them those that are there."""
    nodes = [a_node(f"m{n}", role=Role.MANAGER) for n in range(1, managers + 1)]
    snapshot = Snapshot.of(a_cluster(), *nodes, version=1)
    raft_ids = {f"raft-{name}" for name in reachable}
    if is_allowed:
        check_demotion(snapshot, f"m{managers}", raft_ids)
    else:
        with pytest.raises(FailedPrecondition, match="can't demote"):
            check_demotion(snapshot, f"m{managers}", raft_ids)


async def test_a_demoted_manager_leaves_the_group_before_its_role_changes():  # swarm-pitfalls.md, 50
    group = await Group(with_desired_role(a_node("m2", role=Role.MANAGER), Role.WORKER)).fill(OTHER)
    group.consensus.is_stuck = True
    with pytest.raises(Unavailable):
        await group.change()
    # It could not leave the group, so it still is what it was: its certificate must not change yet.
    assert (group.stored.role, OTHER in group.consensus.members()) == (Role.MANAGER, True)
    group.consensus.is_stuck = False
    await group.change()
    assert (group.stored.role, group.consensus.members()) == (Role.WORKER, (FAKE_MEMBER,))
    assert group.stored.manager_status is None


async def test_a_promoted_node_gets_its_role_and_joins_the_group_by_itself():  # swarm-pitfalls.md, 50
    group = await Group(with_desired_role(a_node("m2"), Role.MANAGER)).fill()
    await group.change()
    assert (group.stored.role, group.consensus.members()) == (Role.MANAGER, (FAKE_MEMBER,))


async def test_promotions_are_counted_so_that_no_node_misses_a_demotion():
    group = await Group(with_desired_role(a_node("m2", role=Role.MANAGER), Role.WORKER)).fill(OTHER)
    await group.change()
    assert group.stored.promotions == 0
    await group.writer.write([Update(with_desired_role(group.stored, Role.MANAGER))])
    await group.change()
    assert (group.stored.role, group.stored.promotions) == (Role.MANAGER, 1)
    await group.change()
    assert group.stored.promotions == 1


async def test_a_leader_that_is_demoted_hands_leadership_on_and_keeps_its_role_until_then():
    leader = with_desired_role(a_node(FAKE_MEMBER.node_id, role=Role.MANAGER), Role.WORKER)
    group = await Group(leader).fill(OTHER)
    await group.change()
    assert group.consensus.leadership.leader == OTHER
    assert group.stored.role is Role.MANAGER


def test_promotions_come_before_demotions():
    demoted = with_desired_role(a_node("a", role=Role.MANAGER), Role.WORKER)
    promoted = with_desired_role(a_node("z"), Role.MANAGER)
    assert next_role_change(Snapshot.of(demoted, promoted, version=1)) == promoted
    assert next_role_change(Snapshot.of(a_node("a"), version=1)) is None


async def test_two_demotions_at_once_leave_a_manager():
    """Each is allowed on its own; the one that is written later has to be validated again."""
    store = Store()
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
    managers = [a_node(f"m{n}", role=Role.MANAGER, version=0) for n in (1, 2)]
    await writer.write([Create(a_cluster(version=0)), *map(Create, managers)])
    for n in (1, 2):
        await consensus.add_member(Member(f"raft-m{n}", f"m{n}", "127.0.0.1:1", "127.0.0.1:2"))
    control = ControlServicer(
        store=store, writer=writer, consensus=consensus, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY, features=FEATURES
    )

    def demotion(node: Node) -> pb.UpdateNodeRequest:
        spec = replace(node.spec, role=Role.WORKER)
        return pb.UpdateNodeRequest(id=node.id, spec=to_message(spec, types_pb2.NodeSpec))

    done = await asyncio.gather(*(control.UpdateNode(demotion(m), None) for m in managers), return_exceptions=True)
    assert [type(one) for one in done if isinstance(one, BaseException)] == [FailedPrecondition]
    assert [node.spec.role for node in store.view.nodes()].count(Role.MANAGER) == 1


class LeaderHarness:
    """A leader with the managers m1 to m3 beside it, which are all to be workers."""

    def __init__(self) -> None:
        self.store = Store()
        self.consensus = Consensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)

    @asynccontextmanager
    async def leading(self) -> AsyncIterator[None]:
        demoted = [with_desired_role(a_node(f"m{n}", role=Role.MANAGER, version=0), Role.WORKER) for n in (1, 2, 3)]
        await self.writer.write([Create(a_cluster(version=0)), *map(Create, demoted)])
        for node in demoted:
            await self.consensus.add_member(Member(f"raft-{node.id}", node.id, "127.0.0.1:1", "127.0.0.1:2"))
        parts = {"store": self.store, "writer": self.writer, "clock": SYSTEM_CLOCK, "entropy": SYSTEM_ENTROPY}
        running = asyncio.create_task(
            lead(consensus=self.consensus, failure_log=StrictFailureLog(), **parts, hooks=FEATURES)
        )  # type: ignore[arg-type]
        try:
            yield
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    async def until(self, holds: Callable[[Snapshot], bool]) -> Snapshot:
        return await until(self.store, holds)


def managers_of(snapshot: Snapshot) -> set[str]:
    return {node.id for node in snapshot.nodes() if node.role is Role.MANAGER}


async def test_a_manager_that_cannot_be_removed_for_now_holds_up_no_other_role_change(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(roles, "RETRY_SECONDS", 0.01)
    led = LeaderHarness()
    remove = led.consensus.remove_member

    async def refuse_the_first(raft_id: str) -> None:
        if raft_id == "raft-m1":
            raise Unavailable("it cannot be removed for now")
        await remove(raft_id)

    monkeypatch.setattr(led.consensus, "remove_member", refuse_the_first)
    async with led.leading():
        await led.until(lambda snapshot: managers_of(snapshot) == {"m1"})
        monkeypatch.setattr(led.consensus, "remove_member", remove)
        await led.until(lambda snapshot: not managers_of(snapshot))


async def test_services_are_decided_on_while_a_manager_is_being_removed():
    led = LeaderHarness()
    led.consensus.never_gone = "raft-m1"
    async with led.leading(), asyncio.timeout(TIMEOUT_SECONDS):
        await led.consensus.is_going.wait()
        service = a_service("web", replicas=2, version=0)
        await led.writer.write([Create(service), Create(a_revision(service, version=0))])
        await led.until(lambda snapshot: snapshot.count("task") == 2)
        assert managers_of(led.store.view) == {"m1", "m2", "m3"}
