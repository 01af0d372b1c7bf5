"""A leaving manager ends up as a worker, even if the leader that it asked fails."""

import asyncio

import pytest
from lib.raft.single_node import FAKE_MEMBER, SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.api.raft import RaftMembershipServicer
from pyswarm.manager.core.leader.roles import RoleChanges
from pyswarm.manager.raft.port import Member
from pyswarm.manager.store import formats
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import PermissionDenied, Unavailable
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import raft_pb2 as pb

LEAVE = pb.RaftLeaveRequest(node_id="m2")
JOIN = pb.RaftJoinRequest(member=pb.RaftMember(raft_id="raft-m3", node_id="m3", raft_addr="b:1", api_addr="b:2"))


class QuorumLosingConsensus(SingleNodeConsensus):
    """Loses its quorum once a member was removed."""

    async def remove_member(self, raft_id: str) -> None:
        await super().remove_member(raft_id)
        self.lose_quorum()


class Leader:
    def __init__(self) -> None:
        self.store = Store()
        self.consensus = QuorumLosingConsensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
        self.membership = RaftMembershipServicer(consensus=self.consensus, writer=self.writer, ping=_m3)

    @property
    def leaving(self) -> Node:
        node = self.store.view.node("m2")
        assert node is not None
        return node


async def _m3(_: str) -> pb.RaftPingResponse:
    return pb.RaftPingResponse(node_id="m3", format=formats.FORMAT)


@pytest.fixture
async def leader() -> Leader:
    leader = Leader()
    await leader.writer.write([Create(a_cluster(version=0)), Create(a_node("m2", role=Role.MANAGER, version=0))])
    await leader.consensus.add_member(Member("raft-m2", "m2", "a:1", "a:2"))
    set_caller(Caller(is_local=True))
    return leader


async def test_the_next_leader_finishes_an_interrupted_leave(leader: Leader):
    with pytest.raises(Unavailable):
        await leader.membership.Leave(LEAVE, None)
    assert leader.leaving.manager_status is not None
    leader.consensus.regain_quorum()
    changes = RoleChanges(store=leader.store, writer=leader.writer, consensus=leader.consensus)
    assert await changes._try_each()
    assert (leader.leaving.role, leader.leaving.manager_status) == (Role.WORKER, None)


async def test_a_repeated_leave_request_succeeds(leader: Leader):
    with pytest.raises(Unavailable):
        await leader.membership.Leave(LEAVE, None)
    leader.consensus.regain_quorum()
    for _ in range(2):
        await leader.membership.Leave(LEAVE, None)
        assert (leader.leaving.spec.role, leader.leaving.role) == (Role.WORKER, Role.WORKER)
    assert leader.consensus.members() == (FAKE_MEMBER,)


async def test_a_leave_that_times_out_behind_a_join_is_still_completed(leader: Leader, monkeypatch: pytest.MonkeyPatch):
    """A node that leaves asks for some seconds only; a newcomer may have to be given the state once more."""
    await leader.writer.write([Create(replace(a_node("m3", role=Role.MANAGER, version=0), manager_status=None))])
    is_adding = asyncio.Event()

    async def slowly(_: Member) -> None:
        is_adding.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(leader.consensus, "add_member", slowly)
    set_caller(Caller(node_id="m3", role=Role.MANAGER))
    joining = asyncio.create_task(leader.membership.Join(JOIN, None))
    await is_adding.wait()
    set_caller(Caller(is_local=True))
    leaving = asyncio.create_task(leader.membership.Leave(LEAVE, None))
    try:
        # From here on, any leader's role manager completes it (leader/roles.py).
        await eventually(lambda: leader.leaving.spec.role is Role.WORKER, seconds=5)
    finally:
        joining.cancel()
        leaving.cancel()
        await asyncio.wait({joining, leaving})


async def test_a_manager_cannot_remove_another_from_the_group(leader: Leader):
    set_caller(Caller(node_id="m3", role=Role.MANAGER))
    with pytest.raises(PermissionDenied):
        await leader.membership.Leave(LEAVE, None)
    assert len(leader.consensus.members()) == 2
