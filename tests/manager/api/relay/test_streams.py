"""Relayed streams from a client through two real managers and a real agent into containers."""

import asyncio
import hashlib
import io
import json
import random
import tarfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import grpc.aio
import pytest
import pytest_asyncio
from lib.images.busybox import make_rootfs
from lib.managers.relay_client import Outcome, opened, run, shell
from lib.managers.relay_cluster import RelayWorker, relay_worker
from lib.managers.user_cluster import user_cluster
from lib.runtime.runtime_host import runtime_host
from lib.util.timeouts import eventually

from pyswarm.common.rpc.client import open_channel, open_unix_channel
from pyswarm.common.rpc.relay import CHUNK_BYTES, STREAM_ID_KEY
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.manager.api.relay import relay, streams
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    Unavailable,
)
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import (
    audit_pb2,
    audit_pb2_grpc,
    logs_pb2,
    logs_pb2_grpc,
    node_storage_pb2,
    node_storage_pb2_grpc,
    relay_pb2_grpc,
    runtime_pb2,
    runtime_pb2_grpc,
    users_pb2,
    users_pb2_grpc,
)
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.worker.agent.relay.dialer import RelayDialer

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

Channel = grpc.aio.Channel

SERVERS = "nc -ll -p 7 -e cat & exec nc -ll -p 9 -e wc -c"
"""Port 7 echoes. Port 9 answers with the number of bytes, but only after its input has ended."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def worker(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[RelayWorker]:
    with user_cluster(managers=2) as cluster:
        async with (
            runtime_host(make_rootfs(tmp_path_factory.mktemp("layer"))) as host,
            relay_worker(cluster, host) as worker,
        ):
            await asyncio.gather(
                worker.run_service("shop_web", replicas=2),
                worker.run_service("shop_db", SERVERS),
                worker.run_service("shop_agent", labels={"pyswarm.elevated": "yes"}),
                worker.run_service("blog_web"),
            )
            yield worker


@pytest_asyncio.fixture(loop_scope="module")
async def root(worker: RelayWorker) -> AsyncIterator[Channel]:
    """Root's channel to the follower."""
    async with worker.cluster.follower.root_channel() as channel:
        yield channel


def as_user(worker: RelayWorker, name: str, role: UserRole, **spec: Any) -> Channel:
    return worker.cluster.add_user(name, role, **spec).channel(worker.cluster.follower)


async def audit_records(root: Channel, user: str) -> list[dict[str, Any]]:
    request = audit_pb2.ListAuditRecordsRequest(filter=audit_pb2.AuditFilter(user=user))
    responses = [each async for each in audit_pb2_grpc.AuditStub(root).ListRecords(request)]
    records = [json.loads(record) for response in responses for record in response.records]
    return [record for record in records if record["action"].startswith("task.")]


async def next_event(worker: RelayWorker, since: float, action: str) -> None:
    assert (await worker.host.hear(since, action))[-1].action == action


def tar_of(name: str, content: bytes) -> bytes:
    archive, member = io.BytesIO(), tarfile.TarInfo(name)
    member.size = len(content)
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(member, io.BytesIO(content))
    return archive.getvalue()


# -- exec and attach


@pytest.mark.parametrize("manager", ["leader", "follower"])
async def test_any_manager_relays_both_outputs_and_then_the_exit_status(worker: RelayWorker, manager: str) -> None:
    async with (
        getattr(worker.cluster, manager).root_channel() as channel,
        opened(channel, "shop_web.2", exec=shell("hostname; echo err >&2; exit 7")) as call,
    ):
        task = worker.running("shop_web")[1]
        assert (call.task.task_id, call.task.name, call.task.node_name) == (task.id, "shop_web.2", "w1")
        assert await call.outcome() == Outcome(f"{task.id[:12]}\n".encode(), b"err\n", 7)


async def test_piped_input_arrives_whole_and_its_end_is_a_half_close(root: Channel) -> None:
    data = random.Random(1).randbytes(3_000_000)
    async with opened(root, "shop_web", exec=shell("cat; echo done >&2", stdin=True)) as call:
        reading = asyncio.create_task(call.outcome())
        for start in range(0, len(data), CHUNK_BYTES):
            await call.send(data=data[start : start + CHUNK_BYTES])
        await call.send(close=True)
        await call.end_requests()
        stdout, stderr, exit_code = await reading
    assert (hashlib.sha256(stdout).digest(), stderr, exit_code) == (hashlib.sha256(data).digest(), b"done\n", 0)


async def test_a_terminal_has_the_clients_size_and_follows_resizes(root: Channel) -> None:
    config = shell("stty size; read x; stty size", tty=True, stdin=True, size={"rows": 24, "columns": 80})
    async with opened(root, "shop_web", exec=config) as call:
        await call.read_until(b"24 80")
        await call.send(resize={"rows": 50, "columns": 132})
        await call.send(data=b"\n")
        assert b"50 132" in (await call.outcome()).stdout


async def test_a_signal_reaches_the_process(root: Channel) -> None:
    async with opened(root, "shop_web", exec=shell("echo up; exec sleep 100")) as call:
        await call.read_until(b"up")
        await call.send(signal="KILL")
        assert (await call.outcome()).exit_code == 137


async def test_a_missing_program_exits_with_127_and_a_detached_one_without_a_status(root: Channel) -> None:
    async with opened(root, "shop_web", exec={"args": ["no-such-program"]}) as call:
        assert (await call.outcome()).exit_code == 127
    assert await run(root, "shop_web", "true", detach=True) == Outcome()


async def test_attach_ends_with_the_tasks_exit_status_and_the_task_is_refused_afterwards(
    worker: RelayWorker, root: Channel
) -> None:
    await worker.run_service("shop_once", "read line; echo got $line; exit 3", open_stdin=True)
    async with opened(root, "shop_once", attach={"stdin": True}) as call:
        assert (call.task.open_stdin, call.task.tty) == (True, False)
        request = logs_pb2.SubscribeLogsRequest(
            task_ids=[call.task.task_id], options={"follow": True, "until_exit": True, "tail": -1}
        )
        following = logs_pb2_grpc.LogsStub(root).SubscribeLogs(request)
        await call.send(data=b"this\n")
        assert await call.outcome() == Outcome(b"got this\n", b"", 3)
    assert [line.data async for line in following] == [b"got this"]
    with pytest.raises(FailedPrecondition, match=r"has ended|is not running"):
        await run(root, call.task.task_id, "true")


async def test_a_client_that_goes_while_its_input_is_blocked_is_detached_on_the_node(
    worker: RelayWorker, root: Channel
) -> None:
    await worker.run_service("shop_deaf", open_stdin=True)
    since = worker.running("shop_deaf")[0].created_at
    async with opened(root, "shop_deaf", attach={"stdin": True}) as call:
        with pytest.raises(TimeoutError):  # noqa: PT012
            for _ in range(100):
                async with asyncio.timeout(0.3):
                    await call.send(data=bytes(CHUNK_BYTES))
        assert await run(root, "shop_deaf", "echo others go on") == Outcome(b"others go on\n", b"", 0)
    await next_event(worker, since, "detach")


# -- files and processes


async def test_files_are_written_described_and_read_back(root: Channel) -> None:
    content = random.Random(2).randbytes(400_000)
    archive = tar_of("blob", content)
    async with opened(root, "shop_db", write_files={"path": "/tmp"}) as call:
        await call.send(data=archive[:1000])
        await call.send(data=archive[1000:])
        await call.send(close=True)
        assert await call.outcome() == Outcome()
    async with opened(root, "shop_db", stat_file={"path": "/tmp/blob"}) as call:
        assert [output.stat.size_bytes async for output in call.outputs] == [len(content)]
    async with opened(root, "shop_db", read_files={"path": "/tmp/blob"}) as call:
        with tarfile.open(fileobj=io.BytesIO((await call.outcome()).stdout)) as tar:
            assert tar.extractfile("blob").read() == content


async def test_an_upload_that_is_not_closed_writes_nothing(root: Channel) -> None:
    async with opened(root, "shop_db", write_files={"path": "/tmp"}) as call:
        await call.send(data=tar_of("partial", b"x"))
        await call.end_requests()
        with pytest.raises(InvalidArgument, match="ended early"):
            await call.outcome()
    assert (await run(root, "shop_db", "test -e /tmp/partial")).exit_code == 1


async def test_the_nodes_error_reaches_the_client_with_its_remedy(root: Channel) -> None:
    async with opened(root, "shop_db", read_files={"path": "/nowhere"}) as call:
        with pytest.raises(NotFound, match="could not find the file /nowhere") as raised:
            await call.outcome()
    assert raised.value.remedy == "Check the path."


async def test_a_client_cannot_choose_the_container(worker: RelayWorker, root: Channel) -> None:
    other = worker.running("blog_web")[0].id
    outcome = await run(root, "shop_db", "hostname", container=other)
    assert outcome.stdout.decode().strip() == worker.running("shop_db")[0].id[:12]


async def test_viewers_see_programs_without_their_arguments(worker: RelayWorker, root: Channel) -> None:
    async def commands(channel: Channel) -> list[str]:
        response = await relay_pb2_grpc.RelayStub(channel).ListProcesses(pb.TopTaskRequest(target="blog_web"))
        assert response.task.name == "blog_web.1"
        return [process.command for process in response.top.processes]

    assert await commands(root) == ["sleep 1000"]
    async with as_user(worker, "vera", UserRole.VIEWER) as viewer:
        assert await commands(viewer) == ["sleep"]


# -- port forwards


async def test_each_forwarded_connection_has_its_own_stream_half_close_and_errors(root: Channel) -> None:
    async with opened(root, "shop_db", forward={"ports": [7, 9, 11]}) as control:

        def connect(port: int) -> Any:
            return opened(root, connect={"forward_id": control.task.forward_id, "port": port})

        async with connect(7) as echo, connect(9) as count:
            async with connect(11) as refused:
                with pytest.raises(Unavailable, match=r"cannot connect to port 11 in task shop_db.*refused"):
                    await refused.outcome()
            await count.send(data=bytes(100_000))
            await count.send(close=True)
            assert (await count.outcome()).stdout == b"100000\n"
            await echo.send(data=b"ping")
            assert await echo.read_until(b"ping") == b"ping"
        with pytest.raises(PermissionDenied, match="port 22 is not part of this forward"):
            await connect(22).__aenter__()


async def test_a_forward_fails_when_its_task_ends(worker: RelayWorker, root: Channel) -> None:
    await worker.run_service("shop_brief")
    async with opened(root, "shop_brief", forward={"ports": [80]}) as control:
        await worker.host.kill(control.task.task_id)
        with pytest.raises(FailedPrecondition, match=r"has ended|is not running"):
            await control.outcome()
    with pytest.raises(FailedPrecondition, match="forward of this connection has ended"):
        await opened(root, connect={"forward_id": control.task.forward_id, "port": 80}).__aenter__()


async def test_a_forward_serves_only_its_own_user(worker: RelayWorker, root: Channel) -> None:
    async with (
        opened(root, "shop_db", forward={"ports": [7]}) as control,
        as_user(worker, "otto", UserRole.OPERATOR) as other,
    ):
        with pytest.raises(FailedPrecondition):
            await opened(other, connect={"forward_id": control.task.forward_id, "port": 7}).__aenter__()


# -- roles and the audit log


async def test_a_scoped_operator_enters_only_ordinary_tasks_of_the_stack_and_is_recorded(
    worker: RelayWorker, root: Channel
) -> None:
    async with as_user(worker, "alice", UserRole.OPERATOR, stacks=("shop",)) as alice:
        assert (await run(alice, "shop_db", "echo hunter2")).exit_code == 0
        for target in ("blog_web", "blog_web.1", worker.running("blog_web")[0].id):
            with pytest.raises(NotFound, match=f"^no such service or task: {target}"):
                await run(alice, target, "true")
            with pytest.raises(NotFound):
                await relay_pb2_grpc.RelayStub(alice).ListProcesses(pb.TopTaskRequest(target=target))
        with pytest.raises(PermissionDenied, match=r"^entering a task of service shop_agent needs an admin"):
            await run(alice, "shop_agent", "true")
    records = await audit_records(root, "alice")
    assert [(each["action"], each["object"], each["result"]) for each in records] == [
        ("task.exec", f"shop_db.1.{worker.running('shop_db')[0].id}", "ok"),
        ("task.exec", f"shop_agent.1.{worker.running('shop_agent')[0].id}", "refused"),
    ]
    assert "hunter2" not in json.dumps(records)


async def test_a_scoped_viewer_sees_only_the_stacks_volumes_of_a_node(worker: RelayWorker, root: Channel) -> None:
    async with open_unix_channel(worker.host.paths.runtime_socket) as channel:
        for name in ("shop_data", "blog_data"):
            await runtime_pb2_grpc.RuntimeStub(channel).CreateVolume(runtime_pb2.CreateVolumeRequest(name=name))

    async def volumes(channel: Channel, *, totals: bool = False) -> list[str]:
        request = node_storage_pb2.GetNodeStorageRequest(node_id=worker.node_id, totals=totals)
        report = await node_storage_pb2_grpc.NodeStorageStub(channel).GetNodeStorage(request)
        return sorted(each.volume.name for each in report.volumes)

    assert await volumes(root) == ["blog_data", "shop_data"]
    async with as_user(worker, "viola", UserRole.VIEWER, stacks=("shop",)) as viola:
        assert await volumes(viola) == ["shop_data"]
        with pytest.raises(PermissionDenied, match="whole nodes"):
            await volumes(viola, totals=True)


async def test_a_viewer_cannot_exec(worker: RelayWorker) -> None:
    async with as_user(worker, "victor", UserRole.VIEWER) as viewer:
        with pytest.raises(PermissionDenied, match="needs the role operator"):
            await run(viewer, "shop_db", "true")
        request = pb.AuthorizeRelayRequest(stream_id="x", request={"target": "shop_db", "attach": {}})
        with pytest.raises(PermissionDenied, match="needs the role operator"):
            await relay_pb2_grpc.RelayStub(viewer).Authorize(request)


async def test_the_nodes_policy_refuses_a_privileged_exec_even_to_root(root: Channel) -> None:
    with pytest.raises(PermissionDenied, match="does not allow privileged"):
        await run(root, "shop_db", "true", privileged=True)


async def test_the_idle_stream_of_a_removed_user_ends(worker: RelayWorker, root: Channel) -> None:
    user = worker.cluster.add_user("bob", UserRole.OPERATOR)
    async with user.channel(worker.cluster.follower) as bob, opened(bob, "shop_db", attach={}) as call:
        await users_pb2_grpc.UsersStub(root).RemoveUser(users_pb2.RemoveUserRequest(user="bob"))
        with pytest.raises(PermissionDenied, match="was removed"):
            await call.outcome()


# -- ids, limits and failures


async def test_an_id_works_once_and_only_for_the_invited_node(
    worker: RelayWorker, root: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    invitations: asyncio.Queue[tuple[RelayDialer, str, str]] = asyncio.Queue()
    invite = RelayDialer.invite
    monkeypatch.setattr(RelayDialer, "invite", lambda *invitation: invitations.put_nowait(invitation))
    _, stranger = worker.cluster.add_node(worker.cluster.root_ca.join_tokens.worker)

    async def receive_as(certificates: Any) -> None:
        async with open_channel(address, channel_credentials(lambda: certificates)) as channel:
            stub, metadata = relay_pb2_grpc.RelayAgentStub(channel), ((STREAM_ID_KEY, stream_id),)
            await anext(aiter(stub.ReceiveInput(pb.ReceiveRelayInputRequest(), metadata=metadata)))

    async with AsyncExitStack() as stack:
        opening = asyncio.create_task(stack.enter_async_context(opened(root, "shop_db", exec=shell("cat", stdin=True))))
        dialer, address, stream_id = await invitations.get()
        assert address == worker.cluster.follower.address
        with pytest.raises(NotFound):
            await receive_as(stranger)
        invite(dialer, address, stream_id)
        call = await opening
        with pytest.raises(NotFound):
            await receive_as(worker.certificates)
        await call.send(data=b"intact")
        await call.read_until(b"intact")
        await call.send(close=True)


async def test_a_node_that_does_not_dial_is_named(root: Channel, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RelayDialer, "invite", lambda *_: None)
    monkeypatch.setattr(relay, "ANSWER_SECONDS", 0.2)
    with pytest.raises(Unavailable, match="node w1 did not connect to the manager at"):
        await run(root, "shop_db", "true")


async def test_streams_are_limited_for_each_user_and_manager(
    worker: RelayWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "STREAMS_PER_USER_MAX", 1)
    monkeypatch.setattr(streams, "STREAMS_MAX", 2)
    async with AsyncExitStack() as stack:
        first, second, third = [
            await stack.enter_async_context(as_user(worker, name, UserRole.OPERATOR)) for name in ("u1", "u2", "u3")
        ]
        assert (await run(first, "shop_db", "true")).exit_code == 0
        await stack.enter_async_context(opened(first, "shop_db", attach={}))
        with pytest.raises(ResourceExhausted, match="the limit for one user"):
            await run(first, "shop_db", "true")
        await stack.enter_async_context(opened(second, "shop_db", attach={}))
        with pytest.raises(ResourceExhausted, match="already relays 2 streams"):
            await run(third, "shop_db", "true")


async def test_malformed_streams_are_refused(root: Channel) -> None:
    with pytest.raises(InvalidArgument, match="did not begin with a request"):
        await anext(aiter(root.stream_stream("/pyswarm.v1.Relay/Open")(iter([b""]))))
    with pytest.raises(InvalidArgument, match="not a valid RelayInput"):
        await anext(aiter(root.stream_stream("/pyswarm.v1.Relay/Open")(iter([b"\xff\xff"]))))
    with pytest.raises(InvalidArgument, match="names no operation"):
        await opened(root, "shop_db", storage_query=b"").__aenter__()
    async with opened(root, "shop_db", attach={}) as call:
        await call.send(data=bytes(2_000_000))
        with pytest.raises(InvalidArgument, match="too large to relay"):
            await call.outcome()


async def test_a_stopped_agent_breaks_the_stream(worker: RelayWorker, root: Channel) -> None:
    broker = worker.cluster.leader._broker
    async with opened(root, "shop_db", attach=runtime_pb2.AttachConfig()) as call:
        await worker.stop_relay()
        try:
            with pytest.raises(Unavailable, match="the stream from node w1 broke"):
                await call.outcome()
        finally:
            worker.start_relay()
            await eventually(lambda: broker.can_relay(worker.node_id))


async def test_a_change_of_leader_leaves_open_streams_alone(worker: RelayWorker) -> None:
    leader = worker.cluster.leader
    async with leader.root_channel() as channel, opened(channel, "shop_db", exec=shell("cat", stdin=True)) as call:
        worker.cluster.replace_leader()
        assert (await run(channel, "shop_db", "true")).exit_code == 0
        await call.send(data=b"still here")
        await call.send(close=True)
        assert await call.outcome() == Outcome(b"still here", b"", 0)
