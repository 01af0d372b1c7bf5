"""RaftOperations: any manager reports the group's status, and lists the members that did not respond."""

from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.raft_status import RaftOperationsServicer
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.status import MemberReport, RaftRole
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import Unavailable, Unreachable
from pyswarm.proto.v1 import raft_pb2 as pb

A, B, C = (Member(f"raft-{n}", f"node-{n}", f"10.0.0.{n}:7946", f"10.0.0.{n}:2377") for n in (1, 2, 3))


def a_report(member: Member) -> MemberReport:
    return MemberReport(
        member=member, role=RaftRole.FOLLOWER, is_voter=True, term=4, leader_raft_id="", in_reach=(),
        has_quorum=False, commit_index=9, applied_index=9, last_index=9, durable_index=9, snapshot_index=1,
        journal_bytes=10,
    )  # fmt: skip


class FakePeers:
    """The other managers, by address: a report, or what asking fails with."""

    def __init__(self, **answers: MemberReport | Exception) -> None:
        self.answers = {f"10.0.0.{name.removeprefix('n')}:2377": response for name, response in answers.items()}

    async def ask(self, address: str) -> pb.RaftMemberReport:
        response = self.answers[address]
        if isinstance(response, Exception):
            raise response
        return to_message(response, pb.RaftMemberReport)


async def get_status(
    others: FakePeers, own: MemberReport | None = None, *, agrees: bool = True
) -> pb.RaftStatusResponse:
    store = Store()
    writer = Writer(SingleNodeConsensus(store), store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
    await writer.write((Create(a_node("node-1", hostname="m1", version=0)),))

    async def confirm() -> None:
        if not agrees:
            raise Unavailable("no quorum: a majority of the managers is unreachable")

    async def rotate_key() -> int:
        raise AssertionError("unexpected key rotation")

    report = own or a_report(A)
    servicer = RaftOperationsServicer(
        report=lambda: report,
        confirm=confirm,
        rotate_key=rotate_key,
        members=lambda: (A, B, C),
        store=store,
        fetch_report=others.ask,
    )
    return await servicer.GetStatus(pb.RaftStatusRequest(), None)


async def test_status_works_without_a_quorum_and_lists_unresponsive_managers() -> None:
    response = await get_status(
        FakePeers(n2=a_report(B), n3=Unreachable("cannot reach 10.0.0.3:2377: no route to host"))
    )
    assert response.node_id == "node-1"
    assert response.hostnames["node-1"] == "m1"
    assert dict(response.failures) == {"node-3": "cannot reach 10.0.0.3:2377: no route to host"}
    assert [s.HasField("report") for s in response.group.standings] == [True, True, False]
    assert (response.group.quorum, response.group.reached) == (pb.ELECTING, 2)


async def test_another_manager_at_a_members_address_is_not_taken_for_it() -> None:
    stranger = replace(a_report(C), member=replace(C, raft_id="raft-9", node_id="node-9"))
    response = await get_status(FakePeers(n2=Unreachable("cannot reach"), n3=stranger))
    assert "node-9" in response.failures["node-3"]
    assert response.group.quorum == pb.LOST


async def test_a_leader_claims_a_quorum_only_when_a_majority_agrees_now() -> None:
    silent = FakePeers(n2=Unreachable("cannot reach"), n3=Unreachable("cannot reach"))
    leader = replace(a_report(A), role=RaftRole.LEADER, has_quorum=True, in_reach=("raft-1", "raft-2"))
    assert (await get_status(silent, leader)).group.quorum == pb.HELD
    assert (await get_status(silent, leader, agrees=False)).group.quorum == pb.LOST
