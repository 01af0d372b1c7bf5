"""Restartable containers: several runs on the same files, failed starts, and their events."""

import time

import pytest
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.asyncio(loop_scope="module")]


@pytest.mark.long
async def test_a_second_run_has_the_files_and_the_log_of_the_first_and_a_new_network(
    shared_host: RuntimeHost,
) -> None:
    host, script = (
        shared_host,
        "echo x >> /lives; grep db /etc/hosts; grep -m1 names /etc/resolv.conf; exit $(wc -l < /lives)",
    )
    await host.create_standalone("c", "sh", "-c", script)
    assert host.cgroups.names() == set(), "nothing waits for its start"
    first = await host.live("c", extra_hosts=["db:10.0.0.1"], dns_servers=["10.1.0.1"])
    second = await host.live("c", extra_hosts=["db:10.0.0.2"], dns_servers=["10.1.0.2"])
    assert (first.exit_code, second.exit_code) == (1, 2)
    assert first.finished_at <= second.started_at
    assert await host.lines("c") == ["10.0.0.1\tdb", "nameserver 10.1.0.1", "10.0.0.2\tdb", "nameserver 10.1.0.2"]
    assert await host.create_standalone("c", "sh", "-c", script) == second, "it is the one that was asked for"
    with pytest.raises(AlreadyExists):
        await host.create_standalone("c", "true")


@pytest.mark.long
@pytest.mark.parametrize(("program", "code"), [("/missing", 127), ("/etc/passwd", 126)])
async def test_a_start_that_fails_leaves_it_created_with_the_reason(
    shared_host: RuntimeHost, program: str, code: int
) -> None:
    await shared_host.create_standalone("c", program)
    for _ in range(2):
        with pytest.raises(FailedPrecondition, match=program):
            await shared_host.start_in("c")
        left = await shared_host.get("c")
        assert (left.state, left.exit_code, left.started_at, program in left.error) == (pb.CREATED, code, 0, True)


async def test_a_container_that_could_not_start_runs_once_that_is_fixed(shared_host: RuntimeHost) -> None:
    host = shared_host
    await host.create_standalone("c", "true")
    first = await host.live("c")
    with pytest.raises(FailedPrecondition, match="network namespace"):
        await host.start_in("c", network_namespace=f"{host.root}/nowhere")
    failed = await host.get("c")
    assert (failed.state, failed.started_at, failed.finished_at) == (pb.CREATED, first.started_at, first.finished_at)
    ended = await host.live("c")
    assert (ended.exit_code, ended.error) == (0, "")


async def test_a_user_is_looked_up_in_the_files_of_this_run_and_of_no_other_container(
    shared_host: RuntimeHost,
) -> None:
    await shared_host.create_standalone("c", "sh", "-c", "echo $HOME; echo root:x:0:0::/moved:/bin/sh > /etc/passwd")
    await shared_host.live("c")
    await shared_host.live("c")
    before, after = await shared_host.lines("c")
    assert after == "/moved"
    assert await shared_host.shell("echo $HOME") == (0, [before])


async def test_a_stop_is_remembered_until_the_next_start(shared_host: RuntimeHost) -> None:
    host = shared_host
    await host.create_standalone("c", "sleep", "1000")
    await host.start_in("c")
    await host.kill("c", "USR1")
    assert not (await host.get("c")).was_stopped
    assert (await host.stop("c", grace_seconds=0)).was_stopped
    updated = await host.stub.UpdateContainer(pb.UpdateContainerRequest(id="c", pids=7))
    assert (updated.state, updated.limits.pids) == (pb.STOPPED, 7)
    again = await host.start_in("c")
    assert (again.was_stopped, again.exit_code, again.limits.pids) == (False, 0, 7)


async def test_only_persistent_containers_have_an_overlay_that_syncs(shared_host: RuntimeHost) -> None:
    for name, is_volatile in (("lasts", False), ("passes", True)):
        await shared_host.create_standalone(
            name, "grep", "-q", " / overlay .*volatile", "/proc/mounts", volatile=is_volatile
        )
        assert (await shared_host.live(name)).exit_code == (0 if is_volatile else 1)


async def test_the_events_of_a_run_with_a_volume_come_in_dockers_order(shared_host: RuntimeHost) -> None:
    host, since = shared_host, time.time()
    await host.create_standalone("c", "true", name="old", mounts=[types.Mount(type=types.VOLUME, target="/x")])
    await host.stub.RenameContainer(pb.RenameContainerRequest(id="c", name="new"))
    await host.stub.TellEvent(
        pb.ContainerEvent(kind="network", action="connect", id="n", attributes={"container": "c"})
    )
    await host.live("c")
    await host.stub.TellEvent(pb.ContainerEvent(action="top", id="c"))
    await host.stub.RemoveContainer(pb.RemoveContainerRequest(id="c", with_volumes=True))
    request = pb.WatchEventsRequest(since=since, until=time.time(), all_kinds=True)
    heard = [event async for event in host.stub.WatchEvents(request)]
    assert [f"{event.kind or event.attributes['name']} {event.action}" for event in heard] == [
        *("volume create", "old create", "new rename", "network connect", "volume mount", "new start", "new die"),
        *("volume unmount", "new top", "volume destroy", "new destroy"),
    ]
    assert (heard[2].attributes["oldName"], heard[4].attributes["destination"]) == ("/old", "/x")
    assert {event.kind for event in await host.hear(since, "destroy")} == {""}
    with pytest.raises(InvalidArgument, match="kind 'planet'"):
        await host.stub.TellEvent(pb.ContainerEvent(kind="planet", action="rise"))


async def test_a_task_runs_once_and_keeps_its_network_and_name(shared_host: RuntimeHost) -> None:
    await shared_host.create("task", "true")
    with pytest.raises(FailedPrecondition, match="cannot change its network"):
        await shared_host.start_in("task")
    with pytest.raises(FailedPrecondition, match="cannot be renamed"):
        await shared_host.stub.RenameContainer(pb.RenameContainerRequest(id="task", name="other"))
