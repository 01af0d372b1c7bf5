"""`EngineRuntime` and its client against fake Engines: Windows, newer and older versions, and lost messages."""

import asyncio
import json
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from lib.fakes.docker_engine import FakeEngine, error, fake_engine
from lib.fakes.windows_engine import windows_engine
from lib.runtime.port_suite import LifecycleSuite, Subject, until, watching

from pyswarm.common.docker_api.frames import STDOUT, frame
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, Unavailable
from pyswarm.proto.model.spec import ConfigReference, ContainerSpec
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.docker.engine import containers, events
from pyswarm.worker.docker.engine.client import EngineClient
from pyswarm.worker.docker.engine.info import EngineInfo
from pyswarm.worker.docker.engine.inspection import Signal, parse_container
from pyswarm.worker.docker.engine.runtime import EngineRuntime
from pyswarm.worker.docker.engine.windows_files import WindowsFiles

IMAGE = "registry.test/web:1"
CONFIG = pb.ContainerConfig(image=IMAGE)


@pytest.fixture
def directory(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """With a path that is short enough for sockets."""
    with tempfile.TemporaryDirectory(prefix="engine-") as name:
        monkeypatch.setenv("DOCKER_CONFIG", name)
        yield Path(name)


@pytest.fixture
async def engine(directory: Path) -> AsyncIterator[FakeEngine]:
    async with fake_engine(directory / "linux") as engine:
        yield engine


@pytest.fixture
async def client(engine: FakeEngine) -> AsyncIterator[EngineClient]:
    async with EngineClient(engine.address) as client:
        yield client


@pytest.fixture
async def runtime(client: EngineClient) -> EngineRuntime:
    return EngineRuntime(client, await client.check(), node_id="n1")


def intercept(engine: FakeEngine, suffix: str, respond: Any) -> None:
    """Let `respond` handle the next request whose path ends so. If it returns None, the Engine goes on as usual."""

    async def before(line: str, request: web.Request) -> Any:
        if not line.endswith(suffix):
            return None
        engine.before = None
        return await respond(request)

    engine.before = before


def fail_once(engine: FakeEngine, suffix: str, status: int) -> None:
    intercept(engine, suffix, lambda _: asyncio.sleep(0, error(status, "it broke")))


class TestOnWindows(LifecycleSuite):
    @pytest.fixture
    async def subject(self, engine: FakeEngine, directory: Path) -> AsyncIterator[Subject]:
        socket = directory / "windows"
        async with windows_engine(engine.socket, socket), EngineClient(f"unix://{socket}") as client:
            runtime = EngineRuntime(client, await client.check(), node_id="n1")
            limits = types_pb2.Resources(memory_bytes=1 << 30, nano_cpus=10**9)
            yield Subject(runtime, IMAGE, fail=lambda name: engine.exit(name, 3), limits=limits)

    async def test_the_image_has_the_windows_shell(self, subject: Subject) -> None:
        *_, last = [message async for message in subject.runtime.pull(IMAGE)]
        assert last.image.shell == ["cmd", "/S", "/C"]

    async def test_the_fake_rejects_a_request_for_linux(self, subject: Subject, directory: Path) -> None:
        async with EngineClient(f"unix://{directory}/windows") as client:
            with pytest.raises(InvalidArgument, match="Windows does not support PidsLimit"):
                await EngineRuntime(client, EngineInfo(os_type="linux"), node_id="n1").create("box", CONFIG)


@pytest.mark.parametrize(
    ("oldest", "newest", "used"), [("1.12", "1.41", "1.41"), ("1.44", "1.52", "1.44"), ("1.50", "1.60", "1.50")]
)
async def test_the_api_version_is_negotiated_again_after_an_outage(
    engine: FakeEngine, client: EngineClient, oldest: str, newest: str, used: str
) -> None:
    await client.check()
    await engine.stop()
    with pytest.raises(Unavailable):
        await client.check()
    engine.version |= {"MinAPIVersion": oldest, "ApiVersion": newest}
    await engine.start()
    await client.check()
    assert engine.requests[-1] == f"GET /v{used}/info"


@pytest.mark.parametrize(
    ("version", "info", "cause"),
    [
        ({"ApiVersion": "1.40"}, {}, "too old"),
        ({"ApiVersion": ""}, {}, "not a Docker Engine"),
        ({"Components": [{"Name": "pyswarm"}]}, {}, "pyswarm's own"),
        ({}, {"Swarm": {"LocalNodeState": "active"}}, "part of a Docker swarm"),
        ({}, {"SecurityOptions": ["name=seccomp,profile=default", "name=rootless"]}, "rootless"),
    ],
)
async def test_an_unusable_engine_is_refused_with_a_remedy(
    engine: FakeEngine, client: EngineClient, version: dict[str, Any], info: dict[str, Any], cause: str
) -> None:
    engine.version |= version
    engine.info |= info
    with pytest.raises(FailedPrecondition, match=cause) as raised:
        await client.check()
    assert raised.value.remedy


@pytest.mark.parametrize("address", ["tcp://127.0.0.1:2375", "unix://relative", "npipe:////./pipe/docker_engine", ""])
async def test_only_a_local_socket_is_an_address(address: str) -> None:
    with pytest.raises(InvalidArgument, match="unsupported Docker Engine address"):
        EngineClient(address)


async def test_an_engine_that_cannot_list_is_unavailable(engine: FakeEngine, runtime: EngineRuntime) -> None:
    """The agent waits for no other error."""
    for call in (runtime.containers, lambda: anext(runtime.watch())):
        fail_once(engine, "/containers/json", 500)
        with pytest.raises(Unavailable, match="it broke"):
            await call()


async def test_a_watch_subscribes_before_it_lists(engine: FakeEngine, runtime: EngineRuntime) -> None:
    await runtime.create("box", CONFIG)
    engine.requests.clear()
    async with watching(runtime) as changes:
        await anext(changes)
    assert engine.requests[:2] == ["GET /v1.41/events", "GET /v1.41/containers/json"]


@pytest.mark.parametrize("loss", ["outage", "dropped events"])
async def test_a_watch_finds_the_changes_that_it_missed(
    engine: FakeEngine, runtime: EngineRuntime, monkeypatch: pytest.MonkeyPatch, loss: str
) -> None:
    monkeypatch.setattr(containers, "RECONNECT_SECONDS" if loss == "outage" else "RESYNC_SECONDS", 0.01)
    for name in ("exits", "gone", "stays"):
        await runtime.create(name, CONFIG)
        await runtime.start(name)
    async with watching(runtime) as changes:
        await until(changes, lambda each: each.id == "stays")
        engine.sends_events = False
        engine.exit("exits", 3)
        del engine.containers["gone"]
        if loss == "outage":
            await engine.stop()
            await engine.start()
            fail_once(engine, "/events", 503)
        async with asyncio.timeout(5):
            missed = [await anext(changes), await anext(changes)]
    assert [(each.id, each.exit_code, each.removed) for each in missed] == [("exits", 3, False), ("gone", 0, True)]


async def test_a_watch_reports_the_removal_of_a_container_that_it_never_saw(
    engine: FakeEngine, runtime: EngineRuntime
) -> None:
    await runtime.create("first", CONFIG)
    async with asyncio.timeout(10), watching(runtime) as changes:
        await anext(changes)
        await runtime.create("brief", CONFIG)
        del engine.containers["brief"]
        assert await anext(changes) == pb.Container(id="brief", removed=True)


async def test_a_container_that_cannot_be_inspected_does_not_hide_the_others(
    engine: FakeEngine, runtime: EngineRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(containers, "INSPECT_SECONDS", 0.2)
    monkeypatch.setattr(containers, "RECONNECT_SECONDS", 0.01)
    for name in ("blocked", "other"):
        await runtime.create(name, CONFIG)
    intercept(engine, "/blocked/json", lambda _: asyncio.Event().wait())
    async with asyncio.timeout(10), watching(runtime) as changes:
        assert {(await anext(changes)).id, (await anext(changes)).id} == {"other", "blocked"}


@pytest.mark.parametrize(
    ("signal", "is_interrupted"),
    [(None, False), (Signal("15", 95), True), (Signal("1", 95), False), (Signal("15", 50), False)],
)
def test_a_clean_exit_soon_after_a_foreign_stop_is_an_error(signal: Signal | None, is_interrupted: bool) -> None:
    state = {"Status": "exited", "StartedAt": "1970-01-01T00:00:01Z", "FinishedAt": "1970-01-01T00:01:40Z"}
    container = parse_container(JsonObject({"State": state, "Config": {"StopTimeout": 10}}), signal)
    assert bool(container.error) == is_interrupted


@pytest.mark.parametrize(("status", "paused_by_user"), [("paused", True), ("running", False)])
def test_every_pause_is_a_users(status: str, paused_by_user: bool) -> None:
    assert parse_container(JsonObject({"State": {"Status": status}})).paused_by_user is paused_by_user


@pytest.mark.parametrize(("platform", "seconds"), [("linux", 10), ("windows", 30)])
def test_a_container_without_a_stop_timeout_has_the_engines_default_to_exit(platform: str, seconds: int) -> None:
    state = {"Status": "exited", "StartedAt": "1970-01-01T00:00:01Z", "FinishedAt": "1970-01-01T00:01:40Z"}
    inspection = JsonObject({"State": state, "Platform": platform})
    assert "shutdown" in parse_container(inspection, Signal("15", 100 - seconds)).error
    assert not parse_container(inspection, Signal("15", 100 - seconds - 2)).error


async def test_a_followed_log_gets_the_lines_that_the_engine_left_out_at_the_exit(
    engine: FakeEngine, runtime: EngineRuntime
) -> None:
    lines = [
        frame(STDOUT, b"2026-01-01T00:00:0%d.123456789Z  %s\n" % each) for each in ((1, b"a"), (1, b"b"), (2, b"c"))
    ]

    async def before(line: str, request: web.Request) -> web.Response | None:
        if not line.endswith("/logs"):
            return None
        engine.exit("box", 0)
        return web.Response(body=lines[0] if "follow" in request.query else b"".join(lines))

    await runtime.create("box", CONFIG)
    await runtime.start("box")
    engine.before = before
    assert await Subject(runtime, IMAGE).output("box", follow=True) == ["a", "b", "c"]


async def test_create_adopts_the_container_of_an_earlier_request(engine: FakeEngine, runtime: EngineRuntime) -> None:
    fail_once(engine, "/containers/create", 409)  # the name is reserved, but the container is not visible yet
    with pytest.raises(Unavailable):
        await runtime.create("box", CONFIG)

    async def overtake(request: web.Request) -> None:
        engine.add("box", await request.json())

    intercept(engine, "/containers/create", overtake)
    assert (await runtime.create("box", CONFIG)).state == pb.CREATED


async def test_a_repeated_create_copies_the_configs_that_a_crash_left_out(
    engine: FakeEngine, client: EngineClient, directory: Path
) -> None:
    files = WindowsFiles(directory / "files", lambda _: None)
    files.take({"c": b"content"})
    await files.write("box", ContainerSpec(configs=(ConfigReference("c", "c"),)), {})
    info = EngineInfo(os_type="windows")
    fail_once(engine, "/archive", 503)
    with pytest.raises(Unavailable):
        await EngineRuntime(client, info, node_id="n1", staged_files=files).create("box", CONFIG)
    await EngineRuntime(client, info, node_id="n1", staged_files=files).create("box", CONFIG)
    assert b"content" in engine.archives["box"]


async def test_a_container_without_its_memory_limit_is_not_kept(engine: FakeEngine, runtime: EngineRuntime) -> None:
    async def discard(request: web.Request) -> web.Response:
        del engine.add("box", await request.json())["HostConfig"]["Memory"]
        return web.json_response({"Warnings": ["Limitation discarded."]}, status=201)

    intercept(engine, "/containers/create", discard)
    with pytest.raises(FailedPrecondition, match="cannot apply Memory"):
        await runtime.create("box", pb.ContainerConfig(image=IMAGE, limits=types_pb2.Resources(memory_bytes=1 << 26)))
    assert not engine.containers


async def test_a_failed_stop_is_to_be_retried(engine: FakeEngine, runtime: EngineRuntime) -> None:
    await runtime.create("box", CONFIG)
    await runtime.start("box")
    fail_once(engine, "/stop", 500)
    with pytest.raises(Unavailable):
        await runtime.stop("box", grace_seconds=1)


async def test_another_nodes_container_is_not_listed(client: EngineClient, runtime: EngineRuntime) -> None:
    await EngineRuntime(client, EngineInfo(), node_id="n2").create("box", CONFIG)
    assert await runtime.containers() == []


@pytest.mark.parametrize("operation", ["start", "stop"])
async def test_a_failed_inspection_of_a_running_container_is_to_be_retried(
    engine: FakeEngine, runtime: EngineRuntime, operation: str
) -> None:
    """Any other error ends the task, and leaves its container running."""
    await runtime.create("box", CONFIG)
    await runtime.start("box")
    fail_once(engine, "/box/json", 500)
    with pytest.raises(Unavailable, match="it broke"):
        await (runtime.start("box") if operation == "start" else runtime.stop("box", grace_seconds=1))


async def test_one_failed_inspection_does_not_lose_an_exit(engine: FakeEngine, runtime: EngineRuntime) -> None:
    await runtime.create("box", CONFIG)
    await runtime.start("box")
    engine.exit("box", 0)
    fail_once(engine, "/box/json", 500)
    (container,) = await runtime.containers()
    assert (container.state, container.exit_code, container.error) == (pb.STOPPED, 0, "")


async def test_a_damaged_container_has_failed_and_can_be_removed(engine: FakeEngine, runtime: EngineRuntime) -> None:
    async def before(line: str, _request: web.Request) -> web.Response | None:
        return error(500, "RWLayer is unexpectedly nil") if line.endswith(("/damaged/json", "/foreign/json")) else None

    for name in ("damaged", "sound"):
        await runtime.create(name, CONFIG)
        await runtime.start(name)
    engine.exit("damaged", 255)
    engine.add("foreign", {"Labels": engine.containers["damaged"]["Config"]["Labels"]})
    engine.before = before
    damaged, sound = await runtime.containers()
    assert (damaged.state, sound.state) == (pb.STOPPED, pb.CONTAINER_RUNNING)
    assert "RWLayer" in damaged.error
    await runtime.remove("damaged", force=True)
    with pytest.raises(NotFound):
        await runtime.remove("foreign", force=True)
    assert sorted(engine.containers) == ["foreign", "sound"]


async def test_an_earlier_signal_does_not_let_the_engines_shutdown_complete_a_job(
    engine: FakeEngine, client: EngineClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(containers, "RECONNECT_SECONDS", 0.01)
    info, signals = await client.check(), {}
    runtime = EngineRuntime(client, info, node_id="n1", foreign_signals=signals)
    for name in ("job", "other"):
        await runtime.create(name, CONFIG)
        await runtime.start(name)

    async def send_events(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        for name, signal, age_seconds in (("job", "1", 3600), ("other", "15", 0)):
            attributes = {**engine.containers[name]["Config"]["Labels"], "name": name, "signal": signal}
            nanoseconds = time.time_ns() - age_seconds * 10**9
            event = {"Action": "kill", "Actor": {"Attributes": attributes}, "timeNano": nanoseconds}
            await response.write(json.dumps(event).encode() + b"\n")
        intercept(engine, "/events", come_back)
        return response

    async def come_back(_request: web.Request) -> None:
        engine.exit("job", 0)

    intercept(engine, "/events", send_events)
    async with asyncio.timeout(10), watching(runtime) as changes:
        job = await until(changes, lambda each: each.id == "job" and each.state == pb.STOPPED)
    assert "shutdown" in job.error

    # After a long outage the agent makes a new runtime.
    successor = EngineRuntime(client, info, node_id="n1", foreign_signals=signals)
    assert "shutdown" in next(each.error for each in await successor.containers() if each.id == "job")


class Job:
    """A running container whose events the test sends by hand. None ends the stream of events."""

    def __init__(self, engine: FakeEngine) -> None:
        self.engine = engine
        self.events: asyncio.Queue[dict[str, Any] | None] = asyncio.Queue()
        intercept(engine, "/events", self._stream)

    def send(self, action: str, **attributes: str) -> None:
        attributes |= {**self.engine.containers["job"]["Config"]["Labels"], "name": "job"}
        self.events.put_nowait({"Action": action, "Actor": {"Attributes": attributes}, "timeNano": time.time_ns()})

    def exit_cleanly(self) -> None:
        self.engine.exit("job", 0)
        self.engine.containers["job"]["State"]["FinishedAt"] = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")

    async def _stream(self, request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        while (event := await self.events.get()) is not None:
            await response.write(json.dumps(event).encode() + b"\n")
        return response


@pytest.fixture
async def job(engine: FakeEngine, runtime: EngineRuntime, monkeypatch: pytest.MonkeyPatch) -> Job:
    monkeypatch.setattr(containers, "RECONNECT_SECONDS", 0.01)
    await runtime.create("job", CONFIG)
    await runtime.start("job")
    return Job(engine)


async def test_an_inspection_that_overtakes_the_kill_event_does_not_complete_a_job(
    job: Job, runtime: EngineRuntime
) -> None:
    async def shut_down(_request: web.Request) -> None:
        job.send("kill", signal="15")
        job.exit_cleanly()
        job.send("die")

    async with asyncio.timeout(10), watching(runtime) as changes:
        await anext(changes)
        intercept(job.engine, "/job/json", shut_down)
        job.send("start")
        assert "shutdown" in (await anext(changes)).error


@pytest.mark.parametrize("is_repeated", [False, True], ids=["a start", "a start whose response was lost"])
@pytest.mark.parametrize("is_interrupted", [True, False])
async def test_a_start_leaves_it_to_the_watch_whether_a_job_has_completed(
    job: Job, runtime: EngineRuntime, is_repeated: bool, is_interrupted: bool
) -> None:
    async def start_and_exit(_request: web.Request) -> web.Response:
        job.exit_cleanly()
        return web.Response(status=204)

    async with asyncio.timeout(10), watching(runtime) as changes:
        await anext(changes)
        if is_repeated:
            job.exit_cleanly()
        else:
            job.engine.containers["job"]["State"] |= {"Status": "created", "Running": False}
            intercept(job.engine, "/start", start_and_exit)
        assert (await runtime.start("job")).state == pb.CONTAINER_RUNNING

        if is_interrupted:
            job.send("kill", signal="15")
        job.send("die")
        stopped = await anext(changes)

        assert (stopped.state, "shutdown" in stopped.error) == (pb.STOPPED, is_interrupted)
        assert await runtime.start("job") == stopped


@pytest.mark.parametrize("has_die_event", [True, False])
async def test_a_job_completes_with_its_die_event_or_soon_without_it(
    job: Job, runtime: EngineRuntime, monkeypatch: pytest.MonkeyPatch, has_die_event: bool
) -> None:
    monkeypatch.setattr(events, "DIE_EVENT_SECONDS", 3600 if has_die_event else 0.05)
    async with asyncio.timeout(10), watching(runtime) as changes:
        await anext(changes)
        job.exit_cleanly()
        job.send("die" if has_die_event else "start")
        stopped = await anext(changes)
    assert (stopped.state, stopped.error) == (pb.STOPPED, "")


async def test_a_kill_event_that_follows_a_failed_inspection_is_not_lost(job: Job, runtime: EngineRuntime) -> None:
    """An Engine that shuts down closes its socket first, and only then stops the containers."""

    async def shut_down(request: web.Request) -> None:
        assert request.transport is not None
        request.transport.abort()
        if job.engine.containers["job"]["State"]["Running"]:
            job.send("kill", signal="15")
            job.exit_cleanly()
            job.events.put_nowait(None)

    async def before(line: str, request: web.Request) -> None:
        if line.endswith("/job/json"):
            await shut_down(request)
        elif line.endswith("/events"):
            job.engine.before = None  # it has started again

    async with asyncio.timeout(10), watching(runtime) as changes:
        await anext(changes)
        job.engine.before = before
        job.send("start")
        assert "shutdown" in (await anext(changes)).error


async def test_a_sigkill_that_comes_too_late_does_not_hide_the_stop_signal(job: Job, runtime: EngineRuntime) -> None:
    async with asyncio.timeout(10), watching(runtime) as changes:
        await anext(changes)
        job.send("kill", signal="15")
        job.exit_cleanly()
        job.send("kill", signal="9")
        job.send("die")
        assert "shutdown" in (await anext(changes)).error
