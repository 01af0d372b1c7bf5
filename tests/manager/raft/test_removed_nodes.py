"""A manager whose node was removed learns that from the remaining managers, and stops participating."""

import asyncio
from pathlib import Path

import pytest
from lib.raft.raft_lab import raft_lab
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.codec import Removed, encode_frame
from pyswarm.manager.raft.tls import raft_ssl_contexts
from pyswarm.proto.errors import NodeRemoved

pytestmark = pytest.mark.long


async def test_removed_members_learn_of_their_removal_and_form_no_second_group(
    tmp_path: Path,
) -> None:
    async with raft_lab(tmp_path, 3) as lab:
        left, *gone = lab.members
        await left.stop()
        leader = await lab.leader()
        await leader.engine.propose(b"two of three go on")
        left.removed_nodes = {member.member.node_id for member in gone}
        await left.start()
        for member in gone:
            await eventually(lambda m=member: m.engine.removal is not None)  # type: ignore[misc]
            assert not member.engine.leadership.is_leader
            assert member.engine.leadership.leader is None
            for refused in (
                member.engine.propose(b"x"), member.engine.read_barrier(), member.engine.transfer_leadership(),
            ):  # fmt: skip
                with pytest.raises(NodeRemoved, match="according to manager node-1"):
                    await refused
            with pytest.raises(NodeRemoved):
                member.engine.report()

        # The removal also survives a restart with no peer to repeat it.
        await left.stop()
        for member in gone:
            await member.stop()
            await member.start()
            assert member.engine.removal is not None
            with pytest.raises(NodeRemoved, match=r"according to manager node-1[\s\S]*leave --force"):
                await member.engine.propose(b"x")


async def test_a_removal_that_names_another_node_is_no_removal_of_this_one(tmp_path: Path) -> None:
    async with raft_lab(tmp_path, 1) as lab:
        (member,) = lab.members
        peer = lab.certificates.issue(tmp_path / "peer", "node-9")
        server_context, _ = raft_ssl_contexts(peer)
        sent = asyncio.get_running_loop().create_future()

        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read(4)
            writer.write(encode_frame(Removed("node-2")))
            writer.close()
            await writer.wait_closed()
            if not sent.done():
                sent.set_result(None)

        async with await asyncio.start_server(answer, "127.0.0.1", 0, ssl=server_context) as server:
            host, port = server.sockets[0].getsockname()
            member.engine._transport.add_peer(Member("raft-9", "node-9", f"{host}:{port}", "x:1"))
            async with asyncio.timeout(TIMEOUT_SECONDS):
                await sent
            await member.engine.propose(b"still here")
            member.engine._transport.drop_peer("raft-9")
        assert member.engine.removal is None
