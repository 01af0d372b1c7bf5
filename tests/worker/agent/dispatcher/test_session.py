"""The agent's session against a scripted dispatcher: order, gaps, and what is resent when a session begins."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest
from lib.fakes.network import FakeNetwork
from lib.fakes.runtime import FakeRuntime
from lib.specs.builders import FakeClock, a_service, a_task
from lib.util.merged import merged
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.common.backoff import Backoff
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.client import ManagerPool
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import Unreachable
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import dispatcher_pb2_grpc, networks_pb2, runtime_pb2, types_pb2
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.dispatcher import network_reporter, stream
from pyswarm.worker.agent.dispatcher import session as module
from pyswarm.worker.agent.dispatcher.contact import Contact
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.dispatcher.session import Sessions
from pyswarm.worker.agent.tasks.journal import AcceptedTask, Journal
from pyswarm.worker.secrets.files import SecretFiles
from pyswarm.worker.volumes.kept import KeptVolumes
from pyswarm.worker.volumes.task_volumes import TaskVolumes

WEB = a_service("web")


Script = asyncio.Queue[pb.AssignmentsMessage | pb.SessionMessage | None]


class Dispatcher(dispatcher_pb2_grpc.DispatcherServicer):
    """Sends in the n-th session what a test puts into `scripts[n]`; None ends that session. Records what it
    receives.
    """

    def __init__(self) -> None:
        self.sessions = 0
        self.in_line = 0
        """How often a node is notified that it is queued before its session opens."""
        """It sends assignments like managers that have no Assignment message."""
        self.period = 60.0
        self.beats = 0
        self.scripts: defaultdict[int, Script] = defaultdict(asyncio.Queue)
        self.reports: list[dict[str, int]] = []
        self.mentioned: list[pb.SessionRequest] = []
        self._changed = asyncio.Condition()

    async def Session(
        self, request_iterator: AsyncIterator[pb.SessionRequest], context: Any
    ) -> AsyncIterator[pb.SessionResponse]:
        requests = aiter(request_iterator)
        kinds = (await anext(requests)).open.kinds
        assert kinds == [
            "task",
            "payload",
            "volume",
            "place",
            "network",
            "mesh",
            "packed",
            "image",
            "logins",
            "volume_job",
            "floating",
            "prefetch",
            "depends_on",
        ]
        self.sessions += 1
        script = self.scripts[self.sessions]
        await self._notify()
        for _ in range(self.in_line):
            yield pb.SessionResponse(session=pb.SessionMessage())
        opened = pb.SessionMessage(session_id=str(self.sessions), heartbeat_period_seconds=self.period)
        yield pb.SessionResponse(session=opened)
        async for message in merged(self._scripted(script), self._answers(requests)):
            yield message

    async def _scripted(self, script: Script) -> AsyncIterator[pb.SessionResponse]:
        while (message := await script.get()) is not None:
            await self._notify()
            if isinstance(message, pb.SessionMessage):
                yield pb.SessionResponse(session=message)
            else:
                yield pb.SessionResponse(assignments=message)

    async def _answers(self, requests: AsyncIterator[pb.SessionRequest]) -> AsyncIterator[pb.SessionResponse]:
        async for request in requests:
            if request.HasField("reports"):
                self.reports.append({report.task_id: report.status.state for report in request.reports.reports})
                yield pb.SessionResponse(reports=pb.UpdateTaskStatusResponse())
            elif not request.HasField("heartbeat"):
                self.mentioned.append(request)
            else:
                self.beats += 1
                yield pb.SessionResponse(heartbeat=pb.HeartbeatResponse())
            await self._notify()

    async def _notify(self) -> None:
        async with self._changed:
            self._changed.notify_all()

    async def until(self, holds: Callable[[], bool]) -> None:
        async with asyncio.timeout(TIMEOUT_SECONDS), self._changed:
            await self._changed.wait_for(holds)


class Secrets(SecretFiles):
    """Traces what comes and goes."""

    def __init__(self, directory: Path, trace: list[str]) -> None:
        super().__init__(directory)
        self._trace = trace

    def take(self, payloads: Any) -> None:
        self._trace += [f"take {id}" for id in payloads]
        super().take(payloads)

    def keep_only(self, payloads: Any) -> None:
        self._trace += [f"keep {id}" for id in payloads]
        super().keep_only(payloads)

    def forget(self, ids: Iterable[str]) -> None:
        ids = list(ids)
        self._trace += [f"drop {id}" for id in ids]
        super().forget(ids)


class TracedAgent(Agent):
    trace: list[str]

    def assign(self, assignment: AcceptedTask) -> None:
        self.trace.append(f"assign {assignment.task.id}")
        super().assign(assignment)

    def forget(self, task_id: str) -> None:
        self.trace.append(f"forget {task_id}")
        super().forget(task_id)


class Runtime(FakeRuntime):
    """Records which containers were removed. It responds while `is_up`."""

    def __init__(self) -> None:
        super().__init__()
        self.gone: asyncio.Queue[str] = asyncio.Queue()
        self.is_up = asyncio.Event()

    async def containers(self) -> list[runtime_pb2.Container]:
        await self.is_up.wait()
        return await super().containers()

    async def remove(self, container_id: str, *, force: bool = False, discard_files: bool = False) -> None:
        await super().remove(container_id, force=force)
        self.gone.put_nowait(container_id)


class SessionHarness:
    running: asyncio.Task[None]
    """Its sessions."""

    def __init__(self, directory: Path, port: int, dispatcher: Dispatcher) -> None:
        self.dispatcher = dispatcher
        self.trace: list[str] = []
        self.runtime = Runtime()
        self.reporter = reporter = Reporter()
        self.journal = Journal(directory / "tasks")
        self.network = FakeNetwork()
        self.problems: tuple[NetworkTrouble, ...] = ()
        self.agent = TracedAgent(
            runtime=self.runtime,
            network=self.network,
            secrets=Secrets(directory / "secrets", self.trace),
            volumes=KeptVolumes(directory / "volumes.json"),
            task_volumes=TaskVolumes(directory / "task-volumes"),
            journal=self.journal,
            reporter=reporter,
            clock=FakeClock(),
            node_id="n1",
            node=NodeDescription(hostname="host1"),
        )
        self.agent.trace = self.trace
        # Only this machine can be on the other end of a local credential.
        self.pool = ManagerPool([f"127.0.0.1:{port}"], grpc.local_channel_credentials)
        self.sessions = Sessions(
            pool=self.pool,
            agent=self.agent,
            reporter=reporter,
            entropy=SYSTEM_ENTROPY,
            describe=lambda: NodeDescription(hostname="host1"),
            addr="10.0.0.1",
            on_message=self._heard,
            contact=Contact(),
            problems=lambda: self.problems,
        )

    async def _heard(self, message: pb.SessionMessage) -> None:
        """Another role takes for ever: a new certificate from managers that do not answer."""
        if message.desired_role:
            await asyncio.Event().wait()

    async def until_reported(self, task_id: str, state: TaskState) -> None:
        await self.dispatcher.until(lambda: any(r.get(task_id) == state for r in self.dispatcher.reports))


@pytest.fixture
async def world(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> AsyncIterator[SessionHarness]:
    """Its runtime is up from the start, unless the test's parameter overrides that."""
    monkeypatch.setattr(module, "reconnect_backoff", lambda period: Backoff(first_seconds=0.01, cap_seconds=0.4))
    dispatcher = Dispatcher()
    server = grpc.aio.server()
    dispatcher_pb2_grpc.add_DispatcherServicer_to_server(dispatcher, server)
    port = server.add_secure_port("127.0.0.1:0", grpc.local_server_credentials())
    await server.start()
    world = SessionHarness(tmp_path, port, dispatcher)
    if getattr(request, "param", "up") == "up":
        world.runtime.is_up.set()
    world.running = asyncio.create_task(world.sessions.run())
    running = [asyncio.create_task(world.agent.run()), world.running]
    yield world
    for task in reversed(running):
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
    await world.pool.close()
    await server.stop(None)


def assigned(*ids: str) -> list[pb.TaskAssignment]:
    tasks = [a_task(id, service=WEB, node="n1", state=TaskState.ASSIGNED) for id in ids]
    spec = to_message(WEB.spec.task_template, types_pb2.TaskSpec)
    return [pb.TaskAssignment(task=to_message(task, types_pb2.Task), spec=spec) for task in tasks]


def assignments(ids: tuple[str, ...], payloads: tuple[str, ...]) -> list[pb.Assignment]:
    needs = [pb.Assignment(payload=pb.Payload(id=id, data=b"x")) for id in payloads]
    return [*needs, *(pb.Assignment(task=task) for task in assigned(*ids))]


def complete(*ids: str, payloads: tuple[str, ...] = ()) -> pb.AssignmentsMessage:
    return pb.AssignmentsMessage(type=pb.AssignmentsMessage.COMPLETE, results_in=1, assigned=assignments(ids, payloads))


def incremental(
    after: int,
    *ids: str,
    remove: tuple[str, ...] = (),
    payloads: tuple[str, ...] = (),
    remove_payloads: tuple[str, ...] = (),
    assigned: Sequence[pb.Assignment] = (),
    wants_receipt: bool = False,
) -> pb.AssignmentsMessage:
    withdrawn = [pb.Withdrawal(kind="task", id=id) for id in remove]
    withdrawn += [pb.Withdrawal(kind="payload", id=id) for id in remove_payloads]
    return pb.AssignmentsMessage(
        type=pb.AssignmentsMessage.INCREMENTAL,
        applies_to=after,
        results_in=after + 1,
        assigned=[*assigned, *assignments(ids, payloads)],
        withdrawn=withdrawn,
        wants_receipt=wants_receipt,
    )


async def test_secrets_arrive_before_their_tasks_and_are_removed_after_them(world: SessionHarness):
    """Swarm mistake 44."""
    world.dispatcher.scripts[1].put_nowait(complete("t1", payloads=("key",)))
    await world.until_reported("t1", TaskState.RUNNING)
    world.dispatcher.scripts[1].put_nowait(
        incremental(1, "t2", remove=("t1",), payloads=("site",), remove_payloads=("key",))
    )
    await world.until_reported("t2", TaskState.RUNNING)
    assert world.trace == ["keep key", "assign t1", "take site", "assign t2", "forget t1", "drop key"]


async def test_after_a_gap_the_agent_discards_the_update_and_requests_the_complete_set(world: SessionHarness):
    """Swarm mistake 45."""
    world.dispatcher.scripts[1].put_nowait(complete("t1"))
    await world.until_reported("t1", TaskState.RUNNING)
    world.dispatcher.scripts[1].put_nowait(incremental(2, "t3"))
    world.dispatcher.scripts[2].put_nowait(complete("t1", "t2"))
    await world.until_reported("t2", TaskState.RUNNING)
    assert world.dispatcher.sessions == 2
    assert "assign t3" not in world.trace


async def test_a_second_complete_set_is_no_gap(world: SessionHarness):
    world.dispatcher.scripts[1].put_nowait(complete("t1"))
    world.dispatcher.scripts[1].put_nowait(complete("t1", "t2"))
    await world.until_reported("t2", TaskState.RUNNING)
    assert world.dispatcher.sessions == 1


async def test_what_a_complete_set_omits_is_removed_including_an_unknown_container(world: SessionHarness):
    """Swarm mistake 45."""
    config = runtime_pb2.ContainerConfig(labels={"pyswarm.task": "leftover"})
    leftover = runtime_pb2.Container(id="leftover", config=config, state=runtime_pb2.CONTAINER_RUNNING)
    other = runtime_pb2.Container(id="operators", state=runtime_pb2.CONTAINER_RUNNING)
    world.runtime.kept |= {"leftover": leftover, "operators": other}
    for container in (leftover, other):
        for notify in world.runtime.observers:
            notify(container)
    world.dispatcher.scripts[1].put_nowait(complete("t1", "t2"))
    await world.until_reported("t1", TaskState.RUNNING)
    await world.until_reported("t2", TaskState.RUNNING)
    world.dispatcher.scripts[1].put_nowait(None)
    world.dispatcher.scripts[2].put_nowait(complete("t2", "t3"))
    await world.until_reported("t3", TaskState.RUNNING)
    async with asyncio.timeout(TIMEOUT_SECONDS):
        assert {await world.runtime.gone.get() for _ in range(2)} == {"leftover", "t1"}
    assert set(world.runtime.kept) == {"t2", "t3", "operators"}


@pytest.mark.parametrize(
    "newer_fields",
    [
        pytest.param(types_pb2.ContainerSpec(mounts=[{"type": 99, "target": "/data"}]).SerializeToString(), id="value"),
        pytest.param(b"\xba\x3e\x01x", id="member"),
    ],
)
async def test_a_task_with_fields_from_a_newer_manager_is_rejected_without_ending_the_session(
    world: SessionHarness, newer_fields: bytes
):
    """Each session ended over it, so that the node got no task at all while its cluster was being upgraded."""
    world.dispatcher.scripts[1].put_nowait(complete("t1"))
    await world.until_reported("t1", TaskState.RUNNING)
    world.dispatcher.scripts[1].put_nowait(None)
    everything = complete("t1", "t2", "t3")
    for assignment in everything.assigned[:2]:
        assignment.task.spec.container_spec.MergeFromString(newer_fields)
    world.dispatcher.scripts[2].put_nowait(everything)
    await world.until_reported("t2", TaskState.REJECTED)
    await world.until_reported("t3", TaskState.RUNNING)
    assert set(world.runtime.kept) == {"t1", "t3"}, "what runs goes on"
    assert not any(reports.get("t1") == TaskState.REJECTED for reports in world.dispatcher.reports)
    assert world.dispatcher.sessions == 2


async def test_each_session_begins_with_the_status_of_every_task(world: SessionHarness):  # swarm-pitfalls.md, 48
    world.dispatcher.scripts[1].put_nowait(complete("t1", "t2"))
    await world.until_reported("t1", TaskState.RUNNING)
    await world.until_reported("t2", TaskState.RUNNING)
    world.dispatcher.reports.clear()
    world.dispatcher.scripts[1].put_nowait(None)
    # Nothing has changed since, and what the managers received may have been lost with their leader.
    await world.dispatcher.until(lambda: bool(world.dispatcher.reports))
    assert world.dispatcher.reports[0] == {"t1": TaskState.RUNNING, "t2": TaskState.RUNNING}


@pytest.mark.parametrize("world", ["not up"], indirect=True)
async def test_assignments_wait_for_a_runtime_that_comes_up_after_the_managers(world: SessionHarness):
    """The worker ended over them, and was started again until the runtime was there: its node was taken for dead."""
    world.dispatcher.scripts[1].put_nowait(complete("t1"))
    await world.dispatcher.until(world.dispatcher.scripts[1].empty)
    done, _ = await asyncio.wait({world.running}, timeout=0.5)  # no event shows that it keeps running
    assert not done
    world.runtime.is_up.set()
    await world.until_reported("t1", TaskState.RUNNING)
    assert world.dispatcher.sessions == 1


@pytest.mark.parametrize("world", ["not up"], indirect=True)
async def test_heartbeats_are_sent_and_answered_whatever_else_waits(world: SessionHarness):
    """On the one stream that all of it comes by."""
    world.dispatcher.period = 0.01
    world.dispatcher.scripts[1].put_nowait(None)
    world.dispatcher.scripts[2].put_nowait(pb.SessionMessage(session_id="2", desired_role=types_pb2.Role.MANAGER))
    world.dispatcher.scripts[2].put_nowait(complete("t1"))
    await world.dispatcher.until(world.dispatcher.scripts[2].empty)
    beats = world.dispatcher.beats
    await world.dispatcher.until(lambda: world.dispatcher.beats >= beats + 5)
    assert world.dispatcher.sessions == 2
    assert not world.trace
    world.runtime.is_up.set()
    await world.until_reported("t1", TaskState.RUNNING)


@pytest.mark.parametrize("world", ["not up"], indirect=True)
async def test_a_full_assignment_queue_makes_the_node_request_the_complete_set(
    world: SessionHarness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(stream, "ASSIGNMENTS_WAITING_MAX", 2)
    world.dispatcher.scripts[1].put_nowait(None)
    world.dispatcher.scripts[2].put_nowait(complete("t1"))
    for after in range(1, 5):
        world.dispatcher.scripts[2].put_nowait(incremental(after, f"new{after}"))
    world.dispatcher.scripts[3].put_nowait(complete("t2"))
    await world.dispatcher.until(world.dispatcher.scripts[3].empty)
    world.runtime.is_up.set()
    await world.until_reported("t2", TaskState.RUNNING)
    assert world.trace == ["assign t2"]


async def test_a_set_split_across_messages_is_applied_as_one(world: SessionHarness):
    """Its first part alone would end the tasks that the others name."""
    first = complete("t1", payloads=("key",))
    first.is_continued = True
    world.dispatcher.scripts[1].put_nowait(first)
    world.dispatcher.scripts[1].put_nowait(complete("t2", payloads=("site",)))
    await world.until_reported("t2", TaskState.RUNNING)
    assert world.trace == ["keep key", "keep site", "assign t1", "assign t2"]


async def test_a_node_that_leaves_opens_no_other_session_and_keeps_no_task(world: SessionHarness):
    """In another session it got its tasks again, and was finally killed by the process that waited for it
    to be empty.
    """
    world.dispatcher.scripts[1].put_nowait(complete("t1"))
    world.dispatcher.scripts[2].put_nowait(complete("t1"))
    await world.until_reported("t1", TaskState.RUNNING)
    world.sessions.stop_reconnecting()
    world.dispatcher.scripts[1].put_nowait(None)  # what the managers do when a node has announced that it leaves
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await world.running
        await world.agent.remove_everything()
    assert world.dispatcher.sessions == 1
    assert not world.runtime.kept


async def test_a_node_that_shuts_down_stops_its_tasks_and_starts_and_reports_none(world: SessionHarness):
    """Its leave request covers all tasks. Reported one by one, each would count as restarted."""
    world.dispatcher.scripts[1].put_nowait(complete("t1"))
    await world.until_reported("t1", TaskState.RUNNING)
    world.dispatcher.reports.clear()
    world.reporter.mute()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await world.agent.end_tasks()
    assert world.runtime.kept["t1"].state == runtime_pb2.STOPPED
    other = a_task("t2", service=WEB, node="n1", state=TaskState.ASSIGNED)
    world.agent.assign(AcceptedTask(task=other, spec=WEB.spec.task_template, status=other.status))
    assert [(each.task.id, each.status.state) for each in world.journal.load()] == [("t1", TaskState.SHUTDOWN)]
    # A new session begins with every status: this one had none left to report.
    world.dispatcher.scripts[1].put_nowait(None)
    await world.dispatcher.until(lambda: bool(world.dispatcher.reports))
    assert world.dispatcher.reports == [{"t1": TaskState.SHUTDOWN}]


async def test_a_queued_node_does_not_reopen_its_session(world: SessionHarness):
    """Reconnecting would cost it its place, and a busy leader another connection."""
    world.dispatcher.in_line = 4
    world.dispatcher.scripts[1].put_nowait(None)
    world.dispatcher.scripts[2].put_nowait(complete("t1"))
    await world.until_reported("t1", TaskState.RUNNING)
    assert world.dispatcher.sessions == 2


async def test_a_receipt_is_sent_once_updates_are_applied_and_no_task_waits_for_that(world: SessionHarness):
    world.network.is_in_force.clear()
    update = incremental(
        1, assigned=[pb.Assignment(network=networks_pb2.NetworkViewUpdate(id="front"))], wants_receipt=True
    )
    for message in (complete(), update, incremental(2, "t1")):
        world.dispatcher.scripts[1].put_nowait(message)
    await world.until_reported("t1", TaskState.RUNNING)
    assert [network.id for each in world.network.updates for network in each.networks] == ["front"]
    assert world.dispatcher.mentioned == []
    world.network.is_in_force.set()
    await world.dispatcher.until(lambda: bool(world.dispatcher.mentioned))
    assert world.dispatcher.mentioned == [pb.SessionRequest(receipt=pb.Receipt(sequence=2))]


async def test_network_problems_are_reported_when_they_change_and_only_to_managers_that_know_networks(
    world: SessionHarness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(network_reporter, "POLL_SECONDS", 0.001)
    world.problems = (NetworkTrouble("w1 does not hear m1"),)
    world.dispatcher.scripts[1].put_nowait(complete("t1"))
    await world.until_reported("t1", TaskState.RUNNING)
    assert world.dispatcher.mentioned == []
    world.dispatcher.scripts[1].put_nowait(
        incremental(1, assigned=[pb.Assignment(place=networks_pb2.LocalNodeInfo(number=1))])
    )
    await eventually(lambda: len(world.dispatcher.mentioned) == 1)
    world.problems = ()
    await eventually(lambda: len(world.dispatcher.mentioned) == 2)
    reported = [[problem.what for problem in request.troubles.troubles] for request in world.dispatcher.mentioned]
    assert reported == [["w1 does not hear m1"], []]


@pytest.mark.parametrize("turns", range(8))
async def test_sessions_end_when_they_are_cancelled_just_as_one_fails(world: SessionHarness, turns: int):
    await world.dispatcher.until(lambda: bool(world.dispatcher.sessions))
    is_failing = asyncio.Event()

    async def fail(message: pb.SessionMessage) -> None:
        if message.desired_role:
            is_failing.set()
            raise Unreachable("no manager is reachable")

    world.sessions._on_message = fail
    world.dispatcher.scripts[1].put_nowait(pb.SessionMessage(session_id="1", desired_role=1))
    await is_failing.wait()
    for _ in range(turns):
        await asyncio.sleep(0)
    world.running.cancel()
    await asyncio.wait({world.running}, timeout=TIMEOUT_SECONDS)
    assert world.running.cancelled()
