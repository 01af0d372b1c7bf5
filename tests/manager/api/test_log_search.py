"""Stored logs from the client library through a real manager, agent and runtime, after their tasks have gone."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from math import inf
from typing import Any

import grpc.aio
import pytest
import pytest_asyncio
from lib.images.busybox import make_rootfs
from lib.managers.relay_cluster import RelayWorker, relay_worker
from lib.managers.user_cluster import user_cluster
from lib.runtime.runtime_host import runtime_host
from lib.specs.builders import a_node
from lib.util.timeouts import TIMEOUT_SECONDS, eventually
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.logs import LogGap, LogLine, LogQuery, read_log_lines
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.users import User, UserRole
from pyswarm.proto.v1 import logs_pb2, logs_pb2_grpc, users_pb2, users_pb2_grpc

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

Connect = Callable[[], grpc.aio.Channel]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def worker(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[RelayWorker]:
    with user_cluster() as cluster:
        async with (
            runtime_host(make_rootfs(tmp_path_factory.mktemp("layer"))) as host,
            relay_worker(cluster, host) as worker,
        ):
            yield worker


async def read(connect: Connect, **query: Any) -> tuple[list[str], list[str]]:
    async with connect() as channel:
        items = [item async for item in read_log_lines(ControlClient(channel), LogQuery(**query))]
    lines = [item.data.decode() for item in items if isinstance(item, LogLine)]
    return lines, [item.message for item in items if isinstance(item, LogGap)]


async def run(worker: RelayWorker, name: str, script: str) -> None:
    """Return once the service has printed what its script prints."""
    await worker.run_service(name, f"{script}; touch /printed; exec sleep 1000")
    (task,) = worker.running(name)
    await eventually((worker.host.paths.containers / task.id / "upper/printed").exists)


async def remove(worker: RelayWorker, name: str) -> None:
    (task,) = worker.running(name)
    async with worker.cluster.leader.root_channel() as channel:
        await ControlClient(channel).remove_service(task.service_id)
    await eventually(lambda: not (worker.host.paths.containers / task.id).exists())


async def test_a_removed_service_is_found_by_its_name_its_stack_and_its_task(worker: RelayWorker):
    root = worker.cluster.leader.root_channel
    await run(worker, "shop_web", "echo one; echo two; echo Crash; echo three; echo four")
    await run(worker, "shop_db", "echo ready")
    (task,) = worker.running("shop_web")
    await remove(worker, "shop_web")

    lines = ["one", "two", "Crash", "three", "four"]
    assert await read(root, name="shop_web") == (lines, [])
    assert await read(root, name=task.id[:12]) == (lines, [])
    assert await read(root, stack="shop") == ([*lines, "ready"], [])
    assert await read(root, stack="shop", tail=2) == (["four", "ready"], [])
    assert await read(root, name="shop_web", tail=1, is_tail_per_task=True) == (["four"], [])
    assert await read(root, stack="shop", text="crash", ignore_case=True, context=1) == (lines[1:4], [])
    assert await read(root, stack="shop", text="o", tail=1, context=1) == (["three", "four"], [])
    assert await read(root, name="shop_web", text="absent") == ([], [])
    for query in ({"name": "shop_nothing"}, {"stack": "nothing"}):
        with pytest.raises(NotFound, match="no such"):
            await read(root, **query)


async def test_a_search_follows_from_the_stored_lines_into_new_services(worker: RelayWorker):
    await run(worker, "live_a", "echo hit 1; echo hit 2; echo hay")
    async with worker.cluster.leader.root_channel() as channel, asyncio.timeout(TIMEOUT_SECONDS):
        query = LogQuery(stack="live", text="hit", tail=1, follow=True)
        async with aclosing(read_log_lines(ControlClient(channel), query)) as lines:
            assert (await anext(lines)).data == b"hit 2"
            await run(worker, "live_b", "echo hay; echo hit 3")
            line = await anext(lines)
    assert (line.data, line.origin.task_name) == (b"hit 3", "live_b.1")


async def test_a_reused_name_hides_earlier_logs_from_those_who_could_not_read_them(worker: RelayWorker):
    cluster = worker.cluster
    users = {"before": cluster.add_user("before", UserRole.VIEWER, stacks=("blog",))}
    users["widened"] = cluster.add_user("widened", UserRole.VIEWER, stacks=("wiki",))
    outsider = cluster.add_user("outsider", UserRole.VIEWER, stacks=("wiki",))
    await run(worker, "blog_web", "echo first secret")
    users["during"] = cluster.add_user("during", UserRole.VIEWER, stacks=("blog",))
    await remove(worker, "blog_web")
    cluster.write(Create(Stack("blog", created_at=1.0)))  # a record can outlast the services, as after a failed deploy

    users["after"] = cluster.add_user("after", UserRole.OPERATOR, stacks=("blog",))
    users["prefix"] = cluster.add_user("prefix", UserRole.VIEWER, stacks=("bl*",))
    users["unscoped"] = cluster.add_user("unscoped", UserRole.VIEWER)
    users["admin"] = cluster.add_user("admin", UserRole.ADMIN)
    for name in ("widened", "before"):
        user = cluster.snapshot.find(User, users[name].id)
        spec = to_message(replace(user.spec, stacks=("wiki", "blog")), users_pb2.UserSpec)
        request = users_pb2.UpdateUserRequest(user=user.id, version=user.version, spec=spec)
        async with cluster.leader.root_channel() as channel:
            await users_pb2_grpc.UsersStub(channel).UpdateUser(request)
    await run(worker, "blog_web", "echo second secret")

    hidden = ["earlier logs of blog_web are hidden: you had no access when they began"]
    for name, user in users.items():
        may_read = name in ("before", "during", "admin")
        expected = (["first secret", "second secret"], []) if may_read else (["second secret"], hidden)
        for query in ({"stack": "blog"}, {"name": "blog_web", "text": "secret"}):
            assert await read(lambda user=user: user.channel(cluster.leader), **query) == expected, name
    # The answer does not tell whether a hidden log has the text.
    assert await read(lambda: users["after"].channel(cluster.leader), stack="blog", text="absent") == ([], hidden)
    async with users["after"].channel(cluster.leader) as channel:
        request = logs_pb2.SubscribeLogsRequest(search={"stack": "blog"}, options={"text": "first", "tail": 1})
        progress = [each.reached async for each in logs_pb2_grpc.LogsStub(channel).SubscribeLogs(request)]
    assert {reached for reached in progress if reached > 1} == {inf}
    for query in ({"stack": "blog"}, {"name": "blog_web"}):
        with pytest.raises(NotFound):
            await read(lambda: outsider.channel(cluster.leader), **query)

    for query in ({}, {"tail": 5000}):
        lines, (gap,) = await read(cluster.leader.root_channel, name="blog_web", **query)
        assert (lines, "an earlier service named blog_web" in gap) == (["second secret"], True)


async def test_nodes_that_are_down_or_removed_are_named(worker: RelayWorker):
    root = worker.cluster.leader.root_channel
    await run(worker, "gaps_web", "echo here")
    node = a_node("w9")
    status = replace(node.status, state=NodeState.DOWN, changed_at=time.time())
    worker.cluster.write(Create(replace(node, status=status)))
    assert await read(root, name="gaps_web") == (
        ["here"],
        ["node w9 did not answer: logs of tasks that ran there earlier are missing"],
    )

    async with root() as channel:
        await ControlClient(channel).remove_node("w9", force=False)
    for query in ({}, {"tail": 5000}, {"text": "here", "tail": 10}):
        assert await read(root, name="gaps_web", **query) == (
            ["here"],
            ["lines may be missing: the logs of node w9 were lost at removal"],
        )
    worker.cluster.write(Update(replace(worker.cluster.snapshot.cluster, lost_logs={})))


async def test_a_node_that_is_removed_hands_its_logs_to_the_leaders_node(worker: RelayWorker):
    """Comes last: it removes the worker."""
    leader = worker.cluster.leader
    await run(worker, "last_gone", "echo removed")
    await remove(worker, "last_gone")
    await run(worker, "last_web", "echo running")

    async with runtime_host(worker.host.layer) as manager_host, leader.root_channel() as channel:
        leader.paths.runtime_socket.symlink_to(manager_host.paths.runtime_socket)
        await ControlClient(channel).remove_node(worker.node_id, force=True)

        request = logs_pb2.SearchLogsRequest(selection={"stack": "last"}, options={"tail": -1})
        async with open_unix_channel(manager_host.paths.runtime_socket) as runtime:
            messages = [each async for each in logs_pb2_grpc.NodeLogsStub(runtime).SearchLogs(request)]
    assert [chunk.data for message in messages for chunk in message.pieces] == [b"removed", b"running"]
    assert {message.source.node_id for message in messages if message.HasField("source")} == {worker.node_id}
    assert worker.cluster.snapshot.cluster.lost_logs == {}
