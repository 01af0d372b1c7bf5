"""Raft's links in a root rotation, over real TLS: none goes down, and those of a retired root end."""

import asyncio
from functools import partial
from pathlib import Path

import pytest
from lib.pki.cluster_ca import ClusterCA
from lib.raft.raft_lab import LabMember, RaftLab, caught_up, raft_lab
from lib.util.timeouts import eventually

from pyswarm.common.pki.trust import is_trusted
from pyswarm.common.rpc.tls import ROOT_CA, read_certificates
from pyswarm.manager.raft.engine import RaftEngine
from pyswarm.proto.model.states import Role

pytestmark = pytest.mark.long


async def replace_links(member: LabMember) -> None:
    await member.engine.replace_links(partial(is_trusted, bundle=read_certificates(member.certificates).root))


async def reissue(lab: RaftLab, members: list[LabMember]) -> ClusterCA:
    """Have all trust a new root, and give `members` its certificates."""
    new = ClusterCA(lab.certificates.cluster_id)
    bundle = read_certificates(members[0].certificates).root + new.root.certificate_pem.encode()
    for member in lab.members:
        (member.certificates / ROOT_CA).write_bytes(bundle)
    for member in members:
        new.issue(member.certificates, member.member.node_id, Role.MANAGER)
        (member.certificates / ROOT_CA).write_bytes(bundle)
        await replace_links(member)
    return new


async def retire(members: list[LabMember], new: ClusterCA) -> None:
    for member in members:
        (member.certificates / ROOT_CA).write_text(new.root.certificate_pem)
        await replace_links(member)


def linked(member: LabMember) -> int:
    return sum(peer.is_linked for peer in member.engine.report().peers)


async def test_a_rotation_under_writes_takes_no_link_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    async with raft_lab(tmp_path, 3) as lab:
        leader = await lab.leader()
        await eventually(lambda: all(linked(member) == 2 for member in lab.members))
        term, lost = leader.engine.leadership.term, []
        monkeypatch.setattr(RaftEngine, "link_down", lambda _, raft_id: lost.append(raft_id))
        rotation = asyncio.create_task(_rotate(lab))
        while not rotation.done():
            await leader.engine.propose(b"meanwhile")
        await rotation
        await leader.engine.propose(b"afterwards")
        for member in lab.members:
            await caught_up(member, leader.engine.applied_index)
        assert (lost, leader.engine.leadership.term) == ([], term)
        assert all(member.ledger.entries == leader.ledger.entries for member in lab.members)


async def _rotate(lab: RaftLab) -> None:
    await retire(lab.members, await reissue(lab, lab.members))


async def test_open_links_with_a_manager_of_the_retired_root_end(tmp_path: Path):
    async with raft_lab(tmp_path, 3) as lab:
        leader, (follower, left_behind) = await lab.leader(), await lab.followers()
        await eventually(lambda: all(linked(member) == 2 for member in lab.members))
        await retire([leader, follower], await reissue(lab, [leader, follower]))
        assert (linked(leader), linked(follower)) == (1, 1)
        await eventually(lambda: linked(left_behind) == 0)
        await leader.engine.propose(b"not for it")
        await caught_up(follower, leader.engine.applied_index)
        assert b"not for it" not in left_behind.ledger.entries
