"""An agent's session against a dispatcher that the test drives: when it sends heartbeats, and when it disconnects."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import grpc
import grpc.aio
import pytest
from lib.scale.sessions import SettableClock
from lib.sim.virtual_time import VirtualLoop
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.heartbeat_timing import STALL_SECONDS
from pyswarm.common.rpc.client import ManagerPool, open_unix_channel
from pyswarm.proto.model.conditions import DISK_FULL, NodeCondition
from pyswarm.proto.model.objects import NodeDescription, TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import dispatcher_pb2_grpc
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.dispatcher import session as module
from pyswarm.worker.agent.dispatcher.assignments import AssignmentUpdate
from pyswarm.worker.agent.dispatcher.contact import Contact
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.dispatcher.session import Sessions

PERIOD = 0.05


class Dispatcher(dispatcher_pb2_grpc.DispatcherServicer):
    """Answers everything at once; `is_silent` leaves heartbeats unanswered."""

    def __init__(self) -> None:
        self.sessions = 0
        self.beats: asyncio.Queue[str] = asyncio.Queue()
        self.reports: asyncio.Queue[tuple[str, pb.UpdateTaskStatusRequest]] = asyncio.Queue()
        """With the id of the session in which they were reported."""
        self.conditions: list[tuple[str, list[str]]] = []
        """The kind of each message that carried conditions, and their types."""
        self.period = PERIOD
        self.apart = 0.0
        self.is_silent = False
        self.must_end_on_report = False
        self.times: list[float] = []
        self.usage: list[tuple[str, bytes]] = []
        self.is_duplicate = False
        self.refuses = False
        """Whether the node was removed."""

    async def Session(
        self, request_iterator: AsyncIterator[pb.SessionRequest], context: Any
    ) -> AsyncIterator[pb.SessionResponse]:
        self.sessions += 1
        if self.is_duplicate:
            yield pb.SessionResponse(session=pb.SessionMessage(is_duplicate=True))
        if self.refuses:
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, "the node was removed")
        session_id = f"session{self.sessions}"
        async for request in request_iterator:
            kind = request.WhichOneof("what") or ""
            if (body := getattr(request, kind)).HasField("conditions"):
                self.conditions.append((kind, [condition.type for condition in body.conditions.conditions]))
            self.times += [body.time] if body.time else []
            self.usage += [(session_id, body.usage)] if kind != "open" and body.usage else []
            if request.HasField("open"):
                opened = pb.SessionMessage(session_id=session_id, heartbeat_period_seconds=self.period)
                yield pb.SessionResponse(session=opened)
                whole = pb.AssignmentsMessage(type=pb.AssignmentsMessage.COMPLETE, results_in=1)
                yield pb.SessionResponse(assignments=whole)
            elif request.HasField("heartbeat"):
                self.beats.put_nowait(session_id)
                if not self.is_silent:
                    yield pb.SessionResponse(heartbeat=pb.HeartbeatResponse(period_seconds=self.period))
            else:
                self.reports.put_nowait((session_id, request.reports))
                if self.must_end_on_report:
                    self.must_end_on_report = False
                    return
                answer = pb.UpdateTaskStatusResponse(period_seconds=self.period, apart_seconds=self.apart)
                yield pb.SessionResponse(reports=answer)

    async def Leave(self, request: pb.LeaveRequest, context: Any) -> pb.LeaveResponse:
        return pb.LeaveResponse()


class Pool:
    """One manager's socket in place of a `ManagerPool`; counts how often another manager was to be asked."""

    address = "m1:2377"

    def __init__(self, socket: Path) -> None:
        self._socket = socket
        self._channel: grpc.aio.Channel | None = None
        self.moves = 0

    def channel(self) -> grpc.aio.Channel:
        if self._channel is None:
            self._channel = open_unix_channel(self._socket)
        return self._channel

    async def fail_over(self) -> None:
        self.moves += 1
        await self.close()

    async def close(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            await channel.close(None)


class NoTasks:
    """What a session needs of an agent that holds nothing."""

    def __init__(self) -> None:
        self.taken: list[AssignmentUpdate] = []

    async def resumed(self) -> None:
        """There is nothing to wait for."""

    def take(self, update: AssignmentUpdate) -> None:
        assert not update.tasks
        self.taken.append(update)

    def statuses(self) -> dict[str, TaskStatus]:
        return {}


class Node:
    def __init__(self, socket: Path) -> None:
        self.dispatcher, self.pool, self.reporter = Dispatcher(), Pool(socket), Reporter()
        self.conditions: tuple[NodeCondition, ...] = ()
        self.agent, self.clock, self.usage = NoTasks(), SettableClock(), b""
        self.sessions = Sessions(
            pool=cast(ManagerPool, self.pool),
            agent=cast(Agent, self.agent),
            reporter=self.reporter,
            entropy=SYSTEM_ENTROPY,
            describe=NodeDescription,
            addr="",
            on_message=self._on_message,
            contact=Contact(),
            conditions=lambda: self.conditions,
            usage=lambda: self.usage,
            clock=self.clock,
        )

    async def _on_message(self, message: pb.SessionMessage) -> None: ...


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    made = Node(tmp_path / "manager.sock")
    server = grpc.aio.server()
    dispatcher_pb2_grpc.add_DispatcherServicer_to_server(made.dispatcher, server)
    server.add_insecure_port(f"unix:{tmp_path}/manager.sock")
    await server.start()
    living = asyncio.create_task(made.sessions.run())
    yield made
    living.cancel()
    await asyncio.gather(living, return_exceptions=True)
    await made.pool.close()
    await server.stop(None)


async def test_a_session_sends_heartbeats_while_they_are_answered(node: Node):
    async with asyncio.timeout(TIMEOUT_SECONDS):
        beats = [await node.dispatcher.beats.get() for _ in range(5)]
    assert beats == ["session1"] * 5
    assert node.pool.moves == 0


@pytest.mark.long
async def test_changed_conditions_are_sent_before_a_heartbeat_is_due_and_again_in_the_next_session(node: Node):
    node.dispatcher.period = 10 * TIMEOUT_SECONDS
    await eventually(lambda: getattr(node.pool, "period", 0) == node.dispatcher.period)
    node.conditions = (NodeCondition(DISK_FULL),)
    await eventually(lambda: bool(node.dispatcher.conditions))
    node.dispatcher.must_end_on_report = True
    node.reporter.requeue({"t1": TaskStatus(state=TaskState.RUNNING)})
    await eventually(lambda: node.dispatcher.reports.qsize() == 2)
    node.conditions = ()
    await eventually(lambda: len(node.dispatcher.conditions) == 3)
    assert node.dispatcher.conditions == [("heartbeat", [DISK_FULL]), ("open", [DISK_FULL]), ("heartbeat", [])]


async def test_the_time_is_sent_at_the_opening_and_after_a_jump_but_not_with_every_heartbeat(node: Node):
    await eventually(lambda: node.dispatcher.beats.qsize() >= 3)
    before = len(node.dispatcher.times)
    node.clock.offset = 3600.0
    beats = node.dispatcher.beats.qsize()
    await eventually(lambda: node.dispatcher.beats.qsize() >= beats + 3)
    assert (before, len(node.dispatcher.times)) == (1, 2)
    assert node.dispatcher.times[1] > node.dispatcher.times[0] + 3600.0


async def test_a_machine_that_is_refused_as_a_duplicate_gives_up_its_tasks(node: Node):
    node.dispatcher.refuses = node.dispatcher.is_duplicate = True
    await eventually(lambda: bool(node.agent.taken))
    assert (node.dispatcher.sessions, node.agent.taken[0].is_complete) == (1, True)


async def test_a_usage_sample_is_sent_once_in_each_session(node: Node):
    node.usage = b"sample"
    await eventually(lambda: node.dispatcher.beats.qsize() >= 4)
    node.dispatcher.must_end_on_report = True
    node.reporter.requeue({"t1": TaskStatus(state=TaskState.RUNNING)})
    await eventually(lambda: node.dispatcher.reports.qsize() == 2)
    assert node.dispatcher.usage == [("session1", b"sample"), ("session2", b"sample")]


async def test_unchanged_conditions_are_not_sent_again(node: Node):
    node.conditions = (NodeCondition(DISK_FULL),)
    await eventually(lambda: node.dispatcher.beats.qsize() >= 5)
    assert len(node.dispatcher.conditions) == 1


async def test_an_unanswered_heartbeat_makes_the_agent_ask_another_manager(node: Node, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(module, "heartbeat_timeout_seconds", lambda period, unanswered: 0.1)
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await node.dispatcher.beats.get()
        node.dispatcher.is_silent = True
        while (beat := await node.dispatcher.beats.get()) == "session1":
            pass
    assert beat == "session2"
    assert node.pool.moves >= 1


async def test_a_removed_node_retries_with_growing_delays(node: Node, monkeypatch: pytest.MonkeyPatch):
    asked: list[int] = []

    class Pauses:
        def delay_seconds(self, attempt: int, draw: float) -> float:
            asked.append(attempt)
            return 0.0 if attempt < 5 else TIMEOUT_SECONDS

    monkeypatch.setattr(module, "REFUSED_BACKOFF", Pauses())
    node.dispatcher.refuses = True
    await eventually(lambda: bool(asked) and asked[-1] == 5)
    assert asked == [1, 2, 3, 4, 5]


@pytest.mark.long
async def test_a_node_whose_reports_are_answered_needs_no_heartbeats(node: Node):
    node.dispatcher.period = 1.0
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await node.dispatcher.beats.get()  # its response sets a period of one second
        while not node.dispatcher.beats.empty():
            node.dispatcher.beats.get_nowait()
        now = asyncio.get_running_loop().time
        began = last = now()
        longest_pause = 0.0
        while now() - began < 2 * node.dispatcher.period:
            node.reporter.report("t1", TaskStatus(state=TaskState.RUNNING))
            await node.dispatcher.reports.get()
            longest_pause, last = max(longest_pause, now() - last), now()
        # After a machine has stood still for a period, there has to be one.
        assert node.dispatcher.beats.empty() or longest_pause > node.dispatcher.period / 2
        await node.dispatcher.beats.get()


async def test_the_next_report_waits_as_long_as_the_managers_request(node: Node):
    node.dispatcher.apart = 0.3
    now = asyncio.get_running_loop().time
    async with asyncio.timeout(TIMEOUT_SECONDS):
        node.reporter.report("t1", TaskStatus(state=TaskState.RUNNING))
        _, first = await node.dispatcher.reports.get()
        began = now()
        node.reporter.report("t1", TaskStatus(state=TaskState.COMPLETE))
        await asyncio.sleep(0)
        node.reporter.report("t2", TaskStatus(state=TaskState.RUNNING))
        _, second = await node.dispatcher.reports.get()
    assert now() - began >= node.dispatcher.apart
    assert [report.task_id for report in first.reports] == ["t1"]
    assert [report.task_id for report in second.reports] == ["t1", "t2"]


async def test_unanswered_reports_are_sent_again_in_the_next_session(node: Node):
    node.dispatcher.must_end_on_report = True
    async with asyncio.timeout(TIMEOUT_SECONDS):
        node.reporter.report("t1", TaskStatus(state=TaskState.RUNNING))
        reports = [await node.dispatcher.reports.get() for _ in range(2)]
    assert [session_id for session_id, _ in reports] == ["session1", "session2"]
    assert reports[0][1] == reports[1][1]


async def test_an_agent_that_was_frozen_restarts_its_timeout():
    """Frozen, or starved of processors: the answer may have come meanwhile."""
    loop = asyncio.get_running_loop()
    answered = asyncio.Event()

    async def answer() -> str:
        await answered.wait()
        return "answer"

    def hold_up() -> None:
        until = loop.time() + 0.1 + 2 * STALL_SECONDS
        while loop.time() < until:
            pass
        loop.call_soon(answered.set)

    loop.call_soon(hold_up)
    assert await module._within(0.1, answer(), lambda: 0.0) == "answer"


def test_other_messages_from_a_slow_manager_extend_the_timeout():
    """Were it left for another one, it and the next had one more handshake and session to pay for."""
    loop = VirtualLoop()
    received_at: list[float] = []

    async def answer() -> str:
        for _ in range(4):
            await at(loop.time() + 0.9)
            received_at.append(loop.time())
        await at(loop.time() + 0.9)
        return "answer"

    async def late_response() -> str:
        await at(loop.time() + 1.1)
        return "too late"

    async def at(when: float) -> None:
        come = loop.create_future()
        loop.call_at(when, come.set_result, None)
        await come

    async def story() -> None:
        assert await module._within(1.0, answer(), lambda: max(received_at, default=0.0)) == "answer"
        with pytest.raises(TimeoutError):
            await module._within(1.0, late_response(), lambda: max(received_at, default=0.0))

    loop.run_until_complete(story())
    loop.close()


async def test_a_response_that_arrived_while_the_agent_was_busy_is_not_a_timeout():
    """The time is up at the very end of what the agent did: its timer is in time, and the answer unread."""
    loop = asyncio.get_running_loop()
    answered = loop.create_future()

    async def answer() -> str:
        await answered
        return "answer"

    def do_something_else(seconds: float) -> None:
        until = loop.time() + seconds
        while loop.time() < until:
            pass

    began = loop.time()
    loop.call_soon(lambda: do_something_else(began + 0.295 - loop.time()))
    # To read it takes some turns of the loop.
    loop.call_later(0.31, answered.set_result, None)
    assert await module._within(0.3, answer(), lambda: 0.0) == "answer"
