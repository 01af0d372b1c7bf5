"""Container events: each is emitted once, in order and with its attributes, and the latest are kept as history."""

import asyncio
import os
import signal
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager

import pytest
import pytest_asyncio
from lib.runtime.attach_client import attached
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.agent_runtime.container.events import HISTORY_SIZE, MAX_QUEUED_EVENTS, Events
from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.common.clock import SystemClock
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = pytest.mark.long

kernel = pytest.mark.kernel
on_one_loop = pytest.mark.asyncio(loop_scope="module")
RECORD = ContainerRecord(
    "box", pb.ContainerConfig(image="web:1", labels={"tier": "a"}), Created(0.0, "sha256:1", (), {})
)


@pytest_asyncio.fixture(loop_scope="module")
async def box(shared_host: RuntimeHost) -> RuntimeHost:
    return shared_host


@asynccontextmanager
async def events_until(host: RuntimeHost, last: str) -> AsyncIterator["asyncio.Task[list[pb.ContainerEvent]]"]:
    """Listen from now on, up to an event of this name."""
    async with asyncio.TaskGroup() as tasks:
        yield tasks.create_task(host.hear(time.time(), last))


@kernel
@on_one_loop
async def test_every_step_of_the_lifecycle_has_an_event(box: RuntimeHost) -> None:
    async with events_until(box, "destroy") as collecting:
        script = "trap 'exit 3' TERM; echo up; while :; do sleep 1000 & wait; done"
        await box.start("life", "sh", "-c", script, labels={"a": "b"})
        await box.follow_until("life", "up")
        await box.stub.PauseContainer(pb.ContainerId(id="life"))
        await box.stub.UnpauseContainer(pb.ContainerId(id="life"))
        await box.stub.UpdateContainer(pb.UpdateContainerRequest(id="life", pids=100))
        execution = box.stub.ExecContainer(
            iter([pb.ExecInput(start=pb.ExecConfig(container="life", args=["sh", "-c", "exit 4"]))])
        )
        assert [output.end.exit_code async for output in execution][-1] == 4
        async with attached(box, "life"):
            pass
        await box.stop("life")
        await box.remove("life")
    events = await collecting
    assert [event.action for event in events if event.action != "detach"] == [
        "create", "start", "pause", "unpause", "update", "exec_start", "exec_die", "attach", "kill", "die", "stop",
        "destroy",
    ]  # fmt: skip
    by_name = {event.action: event for event in events}
    assert by_name["exec_die"].attributes["exitCode"] == "4"
    assert by_name["die"].attributes["exitCode"] == "3"
    assert by_name["kill"].attributes["signal"] == "15"
    assert {event.id for event in events} == {"life"}
    assert {(event.attributes["image"], event.attributes["a"]) for event in events} == {("rootfs", "b")}
    assert [event.at for event in events] == sorted(event.at for event in events)


@kernel
@on_one_loop
async def test_the_oom_event_comes_before_die(box: RuntimeHost) -> None:
    async with events_until(box, "die") as collecting:
        # tail keeps what it reads: all of it, as there is no line's end.
        await box.start("hungry", "tail", "/dev/zero", limits=types.Resources(memory_bytes=32 * 1024 * 1024))
        await box.wait("hungry")
    events = await collecting
    assert [event.action for event in events] == ["create", "start", "oom", "die"]
    assert events[-1].attributes["exitCode"] == "137"


@kernel
@on_one_loop
async def test_a_failed_start_emits_die_with_the_reason(box: RuntimeHost) -> None:
    async with events_until(box, "die") as collecting:
        await box.create("missing", "/no/such/program")
        with pytest.raises(Exception, match="no such"):
            await box.stub.StartContainer(pb.ContainerId(id="missing"))
    events = await collecting
    assert [event.action for event in events] == ["create", "die"]
    assert events[-1].attributes["exitCode"] == "127"
    assert "/no/such/program" in events[-1].attributes["error"]


@kernel
@on_one_loop
async def test_a_health_change_is_emitted_and_shown(box: RuntimeHost) -> None:
    async def report(status: str, streak: int = 0, output: str = "") -> pb.Container:
        health = pb.ContainerHealth(status=status, failing_streak=streak, output=output)
        return await box.stub.ReportHealth(pb.ReportHealthRequest(id="box", health=health))

    async with events_until(box, "die") as collecting:
        await box.create("box", "sleep", "1000")
        with pytest.raises(FailedPrecondition, match="not running"):
            await report("starting")
        await box.stub.StartContainer(pb.ContainerId(id="box"))
        assert not (await box.get("box")).HasField("health")
        for status in ("starting", "healthy", "healthy", "unhealthy"):
            assert (await report(status)).health.status == status
        await report("unhealthy", 3, "no answer")
        with pytest.raises(InvalidArgument, match="invalid health status 'well'"):
            await report("well")
        health = (await box.get("box")).health
        assert (health.status, health.failing_streak, health.output) == ("unhealthy", 3, "no answer")
        await box.kill("box")
    actions = [event.action for event in await collecting]
    assert actions == ["create", "start", "health_status: healthy", "health_status: unhealthy", "kill", "die"]


@kernel
async def test_the_next_daemon_emits_what_happened_without_a_daemon(host: RuntimeHost) -> None:
    started = await host.start("brief", "sh", "-c", "trap 'exit 5' TERM; echo up; while :; do sleep 1000 & wait; done")
    await host.follow_until("brief", "up")
    await host.kill_daemon()
    os.kill(started.pid, signal.SIGTERM)
    await host.gone(started.pid)
    await host.start_daemon()
    await host.wait("brief")
    call = host.stub.WatchEvents(pb.WatchEventsRequest(since=1.0, until=time.time() + 0.5))
    assert [(event.action, event.attributes["exitCode"]) async for event in call] == [("die", "5")]


async def test_the_history_is_bounded_and_replayed_from_a_timestamp() -> None:
    events = Events(SystemClock())
    for number in range(HISTORY_SIZE + 10):
        events.emit("update", RECORD, number=number)
    middle = time.time()
    events.emit("die", RECORD, exitCode=1)
    numbers = [event.attributes["number"] async for event in events.listen(1.0, middle)]
    assert (len(numbers), numbers[-1]) == (HISTORY_SIZE - 1, str(HISTORY_SIZE + 9))
    (last,) = [event async for event in events.listen(middle, time.time() + 0.01)]
    assert dict(last.attributes) == {"tier": "a", "image": "web:1", "name": "box", "exitCode": "1"}
    assert [event async for event in events.listen(0.0, time.time())] == []


async def test_a_slow_subscriber_gets_its_queued_events_and_then_an_error() -> None:
    events = Events(SystemClock())
    events.emit("create", RECORD)
    async with aclosing(events.listen(1.0, 0.0)) as listening:
        await anext(listening)
        for _ in range(MAX_QUEUED_EVENTS + 5):
            events.emit("update", RECORD)
        assert [(await anext(listening)).action for _ in range(MAX_QUEUED_EVENTS)] == ["update"] * MAX_QUEUED_EVENTS
        with pytest.raises(Unavailable, match="reading events too slowly"):
            await anext(listening)
