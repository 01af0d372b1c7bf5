"""Transport authentication: only managers of this cluster may connect, each under its certified identity."""

import asyncio
import logging
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from math import inf
from pathlib import Path

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from lib.pki.certificates import CertificateMaker, insecure_client_context
from lib.raft.raft_lab import LabMember, RaftLab, raft_lab, starved
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.common.backoff import Backoff
from pyswarm.manager.raft import transport
from pyswarm.manager.raft.peer_timeouts import EXTENSION_SECONDS_MAX
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.codec import (
    FRAME_BYTES_MAX,
    Heartbeat,
    Hello,
    Removed,
    TermNotice,
    VoteRequest,
    encode_frame,
)
from pyswarm.manager.raft.tls import raft_ssl_contexts
from pyswarm.manager.raft.transport import PROTOCOL
from pyswarm.proto.errors import NotLeader, OutcomeUnknown, Unavailable
from pyswarm.proto.model.states import Role

pytestmark = pytest.mark.long

STRANGER = Member("raft-9", "node-9", "127.0.0.1:9", "127.0.0.1:9")


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[RaftLab]:
    async with raft_lab(tmp_path, 1) as lab:
        yield lab


async def hung_up_on(member: LabMember, context: ssl.SSLContext | None, *sent: bytes, last_word: bytes = b"") -> bool:
    """Connect, send data, and return whether the member closed the connection after sending exactly `last_word`."""
    host, _, port = member.member.raft_addr.rpartition(":")
    async with asyncio.timeout(TIMEOUT_SECONDS):
        try:
            reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
            try:
                for data in sent:
                    writer.write(data)
                return await reader.read() == last_word
            finally:
                writer.close()
        except (ssl.SSLError, ConnectionError):
            return True


def client(directory: Path) -> ssl.SSLContext:
    return raft_ssl_contexts(directory)[1]


def hello(member: LabMember, sender: Member = STRANGER, *, receiver: str | None = None) -> bytes:
    return encode_frame(Hello(PROTOCOL, sender, receiver or member.member.raft_id))


DISTURBANCE = encode_frame(VoteRequest(1000, 10**6, 1000, is_transfer=True))


async def assert_undisturbed(lab: RaftLab) -> None:
    (member,) = lab.members
    assert member.engine.leadership.term == 1
    await member.engine.propose(b"still here")


async def test_a_certificate_of_another_cluster_is_refused_and_logged(
    lab: RaftLab, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    other = CertificateMaker("cluster-1", root_name="another root").issue(tmp_path / "other", "node-9")
    context = client(other)
    # It trusts us, so that only our side can refuse.
    context.load_verify_locations(str(lab.members[0].certificates / "root-ca.crt"))
    with caplog.at_level(logging.WARNING):
        assert await hung_up_on(lab.members[0], context, hello(lab.members[0]), DISTURBANCE)
    await eventually(lambda: "refused" in caplog.text)
    await assert_undisturbed(lab)


@pytest.mark.parametrize(
    ("role", "cluster_id", "sender", "receiver", "reason"),
    [
        pytest.param(Role.WORKER, None, STRANGER, None, "not a manager", id="a worker"),
        pytest.param(Role.MANAGER, "cluster-2", STRANGER, None, "belongs to the cluster", id="another cluster's name"),
        pytest.param(
            Role.MANAGER, None, Member("raft-9", "node-1", "x:1", "x:2"), None, "claims to be", id="a false name"
        ),
        pytest.param(Role.MANAGER, None, STRANGER, "raft-0", "earlier raft id", id="meant for an earlier member"),
        pytest.param(
            Role.MANAGER, None, Member("raft-1", "node-9", "x:1", "x:2"), None, "raft id", id="our own raft id"
        ),
    ],
)
async def test_a_peer_that_is_not_the_manager_it_claims_is_refused_and_logged(
    lab: RaftLab,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    role: Role,
    cluster_id: str | None,
    sender: Member,
    receiver: str | None,
    reason: str,
) -> None:
    directory = lab.certificates.issue(tmp_path / "peer", "node-9", role=role, cluster_id=cluster_id)
    (member,) = lab.members
    with caplog.at_level(logging.WARNING):
        frames = [hello(member, sender, receiver=receiver), DISTURBANCE]
        assert await hung_up_on(member, client(directory), *frames)
        await eventually(lambda: reason in caplog.text)
    await assert_undisturbed(lab)


@pytest.mark.parametrize(("days_ago", "reason"), [(9, "has expired"), (-9, "not valid yet")])
async def test_a_certificate_outside_its_validity_period_is_refused_and_logged(
    lab: RaftLab, tmp_path: Path, caplog: pytest.LogCaptureFixture, days_ago: int, reason: str
) -> None:
    directory = lab.certificates.issue(tmp_path / "peer", "node-9", days_ago=days_ago)
    (member,) = lab.members
    with caplog.at_level(logging.WARNING):
        assert await hung_up_on(member, client(directory), hello(member), DISTURBANCE)
        await eventually(lambda: reason in caplog.text)
    await assert_undisturbed(lab)


@pytest.mark.parametrize("days_ago", [0, 900], ids=["a certificate that is valid", "one that has expired"])
async def test_a_removed_node_is_refused_notified_and_logged_under_any_raft_id(
    lab: RaftLab, tmp_path: Path, caplog: pytest.LogCaptureFixture, days_ago: int
) -> None:
    directory = lab.certificates.issue(tmp_path / "peer", "node-9", days_ago=days_ago)
    lab.removed_nodes.add("node-9")
    (member,) = lab.members
    with caplog.at_level(logging.WARNING):
        notice = encode_frame(Removed("node-9"))
        assert await hung_up_on(member, client(directory), hello(member), DISTURBANCE, last_word=notice)
        await eventually(lambda: "was removed from the cluster" in caplog.text)
    await assert_undisturbed(lab)


@pytest.mark.parametrize(
    "frames",
    [
        pytest.param([DISTURBANCE], id="no greeting"),
        pytest.param([(FRAME_BYTES_MAX + 1).to_bytes(4, "big")], id="a frame too large"),
        pytest.param([b"\0\0\0\x05\x80\x04N.x"], id="a pickle"),
    ],
)
async def test_an_invalid_frame_closes_the_connection(
    lab: RaftLab, tmp_path: Path, caplog: pytest.LogCaptureFixture, frames: list[bytes]
) -> None:
    directory = lab.certificates.issue(tmp_path / "peer", "node-9")
    with caplog.at_level(logging.WARNING):
        assert await hung_up_on(lab.members[0], client(directory), *frames)
        await eventually(lambda: "refused" in caplog.text)
    await assert_undisturbed(lab)


async def test_a_client_without_a_certificate_is_refused(lab: RaftLab, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        assert await hung_up_on(lab.members[0], insecure_client_context(), hello(lab.members[0]))
    await eventually(lambda: "refused" in caplog.text)
    await assert_undisturbed(lab)


async def test_plain_tcp_is_refused_and_logged(lab: RaftLab, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        assert await hung_up_on(lab.members[0], None, hello(lab.members[0]), encode_frame(Heartbeat(9, 1)))
        await eventually(lambda: "refused" in caplog.text)
    await assert_undisturbed(lab)


async def test_a_port_check_causes_no_warning(lab: RaftLab, caplog: pytest.LogCaptureFixture) -> None:
    host, _, port = lab.members[0].member.raft_addr.rpartition(":")
    with caplog.at_level(logging.DEBUG):
        _, writer = await asyncio.open_connection(host, int(port))
        writer.close()
        await eventually(lambda: "closed before the end of the handshake" in caplog.text)
    assert "refused" not in caplog.text


async def test_a_stalled_handshake_is_closed_and_blocks_no_other_peer(
    lab: RaftLab, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "HANDSHAKE_SECONDS", 0.2)
    (member,) = lab.members
    peer = client(lab.certificates.issue(tmp_path / "peer", "node-9"))
    with caplog.at_level(logging.WARNING):
        silent = asyncio.ensure_future(hung_up_on(member, None))
        # Another one gets through meanwhile, as far as its bad manners let it.
        assert await hung_up_on(member, peer, DISTURBANCE)
        assert await silent
        await eventually(lambda: caplog.text.count("refused") == 2)
    await assert_undisturbed(lab)


@pytest.mark.parametrize(
    ("limit", "seconds"),
    [("transport.CONNECT_SECONDS", 0.8), ("transport.HANDSHAKE_SECONDS", 0.35), ("conf_changes.LINK_SECONDS", 0.8)],
)
async def test_starved_managers_connect_at_the_first_attempt(
    lab: RaftLab, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, limit: str, seconds: float
) -> None:
    (leader,) = lab.members
    joiner = LabMember(lab, "2")
    lab.members.append(joiner)
    await joiner.start()
    monkeypatch.setattr(f"pyswarm.manager.raft.{limit}", seconds)
    caplog.set_level(logging.WARNING)
    caplog.clear()
    adding = asyncio.ensure_future(leader.engine.add_member(joiner.member))
    with starved(iteration_seconds=0.4):
        await eventually(lambda: adding.done() or bool(caplog.text or joiner.engine._transport._accepted))
    await adding
    assert caplog.text == ""


async def test_stalled_handshakes_time_out_and_take_no_slot_of_an_unknown_manager(
    lab: RaftLab, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    (member,) = lab.members
    host, _, port = member.member.raft_addr.rpartition(":")
    context = client(lab.certificates.issue(tmp_path / "peer", "node-9"))
    monkeypatch.setattr(transport, "HANDSHAKE_SECONDS", 1.0)
    silent = [await asyncio.open_connection(host, int(port)) for _ in range(transport.UNKNOWN_PEERS_MAX)]
    _, writer = await asyncio.open_connection(host, int(port), ssl=context)
    with closing(writer):
        writer.write(hello(member))
        await eventually(lambda: member.engine._transport._unknown_peers == {STRANGER.raft_id})
    for reader, silent_writer in silent:
        with closing(silent_writer):
            assert await asyncio.wait_for(reader.read(), EXTENSION_SECONDS_MAX / 2) == b""
    await eventually(lambda: caplog.text.count("the handshake timed out") == len(silent))


def renew(lab: RaftLab, member: LabMember) -> bytes:
    """Give a running member a new certificate, and return it as DER."""
    lab.certificates.issue(member.certificates, member.member.node_id)
    leaf, *_ = x509.load_pem_x509_certificates((member.certificates / "node.crt").read_bytes())
    return leaf.public_bytes(Encoding.DER)


def peer_certificate(writer: asyncio.StreamWriter) -> bytes:
    with closing(writer):
        return writer.get_extra_info("ssl_object").getpeercert(binary_form=True)


async def test_a_running_member_accepts_connections_with_its_renewed_certificate(lab: RaftLab, tmp_path: Path) -> None:
    (member,) = lab.members
    host, _, port = member.member.raft_addr.rpartition(":")
    peer = client(lab.certificates.issue(tmp_path / "peer", "node-9"))
    for _ in range(2):
        renewed = renew(lab, member)
        _, writer = await asyncio.open_connection(host, int(port), ssl=peer)
        assert peer_certificate(writer) == renewed


async def test_a_running_member_dials_with_its_renewed_certificate(tmp_path: Path) -> None:
    async with raft_lab(tmp_path, 2) as lab:
        leader, (follower,) = await lab.leader(), await lab.followers()
        await follower.kill()
        renewed, presented = renew(lab, leader), []
        host, _, port = follower.member.raft_addr.rpartition(":")
        context, _ = raft_ssl_contexts(follower.certificates)
        async with await asyncio.start_server(
            lambda _, writer: presented.append(peer_certificate(writer)), host, int(port), ssl=context
        ):
            await eventually(lambda: renewed in presented)


async def test_a_peer_that_dials_in_is_redialled_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with raft_lab(tmp_path, 3) as lab:
        leader, (follower, _) = await lab.leader(), await lab.followers()
        monkeypatch.setattr(transport, "REDIAL", Backoff(first_seconds=3600, cap_seconds=3600))
        await follower.kill()
        await eventually(lambda: follower.member.raft_id not in linked(leader))
        await follower.start()
        await eventually(lambda: follower.member.raft_id in linked(leader))


async def test_a_reconnected_unknown_peer_survives_the_end_of_its_old_stream(lab: RaftLab, tmp_path: Path) -> None:
    """After a short cut the other end of the old stream may be heard of last. A leader that this member has not read of
    yet would get no more answers."""
    (member,) = lab.members
    streams = member.engine._transport
    host, _, port = member.member.raft_addr.rpartition(":")
    context = client(lab.certificates.issue(tmp_path / "peer", "node-9"))
    writers = []
    for count in (1, 2):
        _, writer = await asyncio.open_connection(host, int(port), ssl=context)
        writer.write(hello(member))
        writers.append(writer)
        await eventually(lambda n=count: sum(i.sender == STRANGER for i in streams._accepted) == n)  # type: ignore[misc]
    writers[0].close()
    await eventually(lambda: len(streams._accepted) == 1)
    assert STRANGER.raft_id in streams._peers
    writers[1].close()
    await eventually(lambda: STRANGER.raft_id not in streams._peers)


def linked(member: LabMember) -> set[str]:
    return {peer.raft_id for peer in member.engine.report().peers if peer.is_linked}


async def test_certificates_are_renewed_while_writes_go_on_and_none_is_lost(tmp_path: Path) -> None:
    async with raft_lab(tmp_path, 3) as lab:
        acknowledged: list[bytes] = []
        is_renewed = False

        async def write() -> None:
            number = 0
            while not is_renewed:
                number += 1
                # On a busy machine a leader may be away for long enough to be replaced.
                with suppress(NotLeader, OutcomeUnknown, Unavailable):
                    await (await lab.leader()).engine.propose(b"%d" % number)
                    acknowledged.append(b"%d" % number)

        writing = asyncio.ensure_future(write())
        for renewed in lab.members:
            lab.certificates.issue(renewed.certificates, renewed.member.node_id)
            before = len(acknowledged)
            # Every link to and from it is reconnected, with the new certificate at one end or at both.
            for incoming in list(renewed.engine._transport._accepted):
                incoming.abort()
            for peer in renewed.engine._transport._peers.values():
                if peer._transport is not None:
                    peer._transport.abort()
            await eventually(lambda: len(acknowledged) > before + 20)  # noqa: B023 - awaited before the next round
            for member in lab.members:
                await eventually(lambda m=member: len(m.engine._guard.linked()) == 2)  # type: ignore[misc]
        is_renewed = True
        await writing
        leader = await lab.leader()
        for member in lab.members:
            await eventually(lambda m=member: m.ledger.entries == leader.ledger.entries)  # type: ignore[misc]
        assert [e for e in leader.ledger.entries if e in set(acknowledged)] == acknowledged


async def test_a_port_in_use_is_reported_with_a_remedy(lab: RaftLab) -> None:
    (running,) = lab.members
    second = LabMember(lab, "2")
    second.member = Member("raft-2", "node-2", running.member.raft_addr, running.member.api_addr)
    with pytest.raises(Unavailable) as refused:
        await second.start()
    assert refused.value.remedy


@pytest.mark.parametrize("order", [("127.0.0.1", "127.0.0.2"), ("127.0.0.2", "127.0.0.1")], ids=["second", "first"])
async def test_a_duplicate_manager_is_disconnected_and_the_original_stays_connected(
    lab: RaftLab, tmp_path: Path, order: tuple[str, str]
) -> None:
    context = client(lab.certificates.issue(tmp_path / "peer", "node-9"))
    (member,) = lab.members
    host, _, port = member.member.raft_addr.rpartition(":")
    accepted = member.engine._transport._accepted
    streams = {}
    for source in order:
        streams[source] = await asyncio.open_connection(host, int(port), ssl=context, local_addr=(source, 0))
        streams[source][1].write(hello(member))
        await eventually(lambda: any(incoming.sender for incoming in accepted))
    async with asyncio.timeout(TIMEOUT_SECONDS):
        with suppress(ConnectionError):
            await streams["127.0.0.2"][0].read()
    await eventually(lambda: [incoming.source for incoming in accepted] == ["127.0.0.1"])
    for _, writer in streams.values():
        writer.close()


async def test_a_clone_behind_the_same_nat_gateway_does_not_move_the_member(lab: RaftLab, tmp_path: Path) -> None:
    context = client(lab.certificates.issue(tmp_path / "peer", "node-9"))
    (member,) = lab.members
    host, _, port = member.member.raft_addr.rpartition(":")
    peers = member.engine._transport._peers
    _, original = await asyncio.open_connection(host, int(port), ssl=context)
    with closing(original):
        original.write(hello(member))
        await eventually(lambda: STRANGER.raft_id in peers)
        clone = msgspec.structs.replace(STRANGER, raft_addr="127.0.0.2:9")
        assert await hung_up_on(member, context, hello(member, clone))
        assert peers[STRANGER.raft_id].member == STRANGER


@pytest.mark.parametrize(("is_known", "reason"), [(True, "follows an introduction"), (False, "earlier raft id")])
async def test_only_a_member_may_introduce_itself_to_any_raft_id_and_no_message_may_follow(
    lab: RaftLab, tmp_path: Path, caplog: pytest.LogCaptureFixture, is_known: bool, reason: str
) -> None:
    context = client(lab.certificates.issue(tmp_path / "peer", "node-9"))
    (member,) = lab.members
    if is_known:
        member.engine._transport.add_peer(STRANGER)
    introduction = encode_frame(Hello(PROTOCOL, STRANGER, "", is_introduction=True))
    assert await hung_up_on(member, context, introduction, DISTURBANCE)
    assert reason in caplog.text
    await assert_undisturbed(lab)


async def test_a_peer_that_reads_nothing_still_acknowledges_data_and_a_closed_one_does_not(tmp_path: Path) -> None:
    async with raft_lab(tmp_path, 2) as lab:
        sender, stalled = lab.members
        links, raft_id = sender.engine._transport, stalled.member.raft_id
        await eventually(lambda: links.seconds_since_ack(raft_id) < inf)
        for member in lab.members:
            member.engine._step.end()
            for incoming in member.engine._transport._accepted:
                incoming._transport.pause_reading()
        await eventually(lambda: links.seconds_since_ack(raft_id) > 0.2)
        sent_at = time.monotonic()
        links.send(raft_id, TermNotice(1))
        await eventually(lambda: links.seconds_since_ack(raft_id) < time.monotonic() - sent_at + 0.1)
        await stalled.stop()
        await eventually(lambda: links.seconds_since_ack(raft_id) == inf)


async def test_a_lost_link_is_reported_again_after_the_last_message_of_a_dead_peer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise that message passes for a sign of life, and the failover takes a whole election timeout."""
    async with raft_lab(tmp_path, 2) as lab:
        leader, follower = lab.members
        dying = leader.engine._transport
        await eventually(lambda: any(incoming.sender for incoming in dying._accepted))
        events: list[str] = []
        monkeypatch.setattr(follower.engine, "received", lambda *_: events.append("message"))
        monkeypatch.setattr(follower.engine, "link_down", lambda _: events.append("down"))
        dying._accepting.cancel()
        for incoming in list(dying._accepted):
            incoming.abort()
        await eventually(lambda: "down" in events)
        dying.send(follower.member.raft_id, TermNotice(1))
        await eventually(lambda: events[-1] == "message")
        await leader.kill()
        await eventually(lambda: not follower.engine._transport._accepted)
        assert events[-2:] == ["message", "down"]
