"""A joining manager becomes a voter only if it still has the manager role at that point."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from lib.raft.single_node import FAKE_MEMBER, SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.api.raft import RaftMembershipServicer
from pyswarm.manager.raft.port import Member
from pyswarm.manager.store import formats
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import FailedPrecondition, NotFound, Unreachable
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import raft_pb2 as pb

JOIN = pb.RaftJoinRequest(member=pb.RaftMember(raft_id="raft-m2", node_id="m2", raft_addr="a:1", api_addr="a:2"))


class Leader:
    """The cluster's only manager, which is slow to dial back to the node m2."""

    def __init__(self) -> None:
        store = Store()
        self.store = store
        self.consensus = SingleNodeConsensus(store)
        self.writer = Writer(self.consensus, store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
        self.reads = formats.FORMAT
        self.dials, self.may_answer = asyncio.Event(), asyncio.Event()
        self.membership = RaftMembershipServicer(consensus=self.consensus, writer=self.writer, ping=self._ping)

    async def _ping(self, address: str) -> pb.RaftPingResponse:
        assert address == "a:2"
        self.dials.set()
        await self.may_answer.wait()
        return pb.RaftPingResponse(node_id="m2", format=self.reads)


@pytest.fixture
async def leader() -> Leader:
    leader = Leader()
    promoted = replace(a_node("m2", role=Role.MANAGER, version=0), manager_status=None)
    await leader.writer.write([Create(a_cluster(version=0)), Create(promoted)])
    set_caller(Caller(node_id="m2", role=Role.MANAGER, expires_at=SYSTEM_CLOCK.now() + 1_000))
    return leader


async def test_a_promoted_node_becomes_a_member(leader: Leader):
    leader.may_answer.set()
    joined = await leader.membership.Join(JOIN, None)
    assert [member.node_id for member in joined.members] == [FAKE_MEMBER.node_id, "m2"]
    node = leader.store.view.node("m2")
    assert node is not None
    assert node.manager_status is not None


async def test_a_node_that_is_demoted_while_it_joins_does_not_cost_the_quorum(leader: Leader):
    joining = asyncio.create_task(leader.membership.Join(JOIN, None))
    await leader.dials.wait()
    node = leader.store.view.node("m2")
    assert node is not None
    await leader.writer.write([Update(replace(node, spec=replace(node.spec, role=Role.WORKER)))])
    leader.may_answer.set()
    with pytest.raises(FailedPrecondition, match=r"desired role of node .* is worker"):
        await joining
    assert leader.consensus.members() == (FAKE_MEMBER,)


async def test_a_node_that_is_demoted_while_it_takes_over_the_state_does_not_count(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
):
    async def demoted_meanwhile(_: Member) -> None:
        node = leader.store.view.node("m2")
        assert node is not None
        await leader.writer.write([Update(replace(node, spec=replace(node.spec, role=Role.WORKER)))])

    monkeypatch.setattr(leader.consensus, "bring_up_to_date", demoted_meanwhile)
    leader.may_answer.set()
    with pytest.raises(FailedPrecondition, match=r"desired role of node .* is worker"):
        await leader.membership.Join(JOIN, None)
    assert leader.consensus.members() == (FAKE_MEMBER,)


@pytest.mark.parametrize("ends_by", ["success", "age"])
async def test_a_blocked_join_is_reported_with_the_ports(leader: Leader, monkeypatch: pytest.MonkeyPatch, ends_by: str):
    ping = AsyncMock(side_effect=[Unreachable("no answer"), pb.RaftPingResponse(node_id="m2", format=formats.FORMAT)])
    membership = RaftMembershipServicer(consensus=leader.consensus, writer=leader.writer, ping=ping)
    with pytest.raises(FailedPrecondition):
        await membership.Join(JOIN, None)
    (failure,) = membership.join_failures()
    assert failure.node_id == "m2"
    assert "of a, allow inbound TCP 2 and TCP 1" in failure.remedy
    if ends_by == "success":
        await membership.Join(JOIN, None)
    else:
        monkeypatch.setattr("pyswarm.manager.api.raft.JOIN_FAILURE_SECONDS", 0.0)
    assert membership.join_failures() == ()


async def test_a_node_that_was_removed_does_not_join(leader: Leader):
    set_caller(Caller(node_id="m3", role=Role.MANAGER, expires_at=SYSTEM_CLOCK.now() + 1_000))
    leader.may_answer.set()
    stranger = pb.RaftJoinRequest(member=pb.RaftMember(raft_id="r", node_id="m3", raft_addr="a:1", api_addr="a:2"))
    with pytest.raises(FailedPrecondition, match="not m3, answers"):
        await leader.membership.Join(stranger, None)
    leader.membership = RaftMembershipServicer(consensus=leader.consensus, writer=leader.writer, ping=_m3)
    with pytest.raises(NotFound, match="not part of this cluster"):
        await leader.membership.Join(stranger, None)
    assert leader.consensus.members() == (FAKE_MEMBER,)


@pytest.mark.parametrize(("format", "remedy"), [(7, "Install the version"), (6, "Upgrade cold")])
async def test_a_node_whose_version_is_too_old_does_not_join(leader: Leader, format: int, remedy: str):
    leader.reads = format
    leader.may_answer.set()
    with pytest.raises(FailedPrecondition, match="too old") as refused:
        await leader.membership.Join(JOIN, None)
    assert remedy in refused.value.remedy
    assert leader.consensus.members() == (FAKE_MEMBER,)


async def _m3(_: str) -> pb.RaftPingResponse:
    return pb.RaftPingResponse(node_id="m3", format=formats.FORMAT)
