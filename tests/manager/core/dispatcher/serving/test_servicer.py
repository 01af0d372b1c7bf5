"""What agents get from the leader's dispatcher on a session's stream, and reports that are written whatever comes."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any, cast

import pytest
from lib.managers.features import FEATURES
from lib.managers.strict_failures import StrictFailureLog
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_node, a_revision, a_service, a_task
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.heartbeat_timing import FIRST_SESSION_SECONDS
from pyswarm.common.rpc.identity import Caller, current_caller, set_caller
from pyswarm.manager.core.dispatcher.reports import Report
from pyswarm.manager.core.dispatcher.serving import hub as edge
from pyswarm.manager.core.dispatcher.serving import messages as assignments
from pyswarm.manager.core.dispatcher.serving import report_writer as reports
from pyswarm.manager.core.dispatcher.serving import servicer as dispatcher
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.node_watch import SessionOver
from pyswarm.manager.core.dispatcher.serving.servicer import DispatcherServicer
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, PermissionDenied, Unavailable
from pyswarm.proto.model.objects import ManagerStatus, NodeDescription, TaskStatus
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.states import NodeState, Role, TaskState
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import types_pb2

WEB = a_service("web", version=0)
TASKS = 40


HEARTBEAT = pb.SessionRequest(heartbeat=pb.HeartbeatRequest())


class AgentStream:
    """The agent's end of a session's stream: sends requests, and reads on demand."""

    def __init__(self, servicer: DispatcherServicer) -> None:
        self._outgoing: asyncio.Queue[pb.SessionRequest | None] = asyncio.Queue()
        self._responses = cast(AsyncGenerator[pb.SessionResponse, None], servicer.Session(self._requests(), None))
        self.session_id = ""

    async def _requests(self) -> AsyncIterator[pb.SessionRequest]:
        while (request := await self._outgoing.get()) is not None:
            yield request

    def resume(self, previous: "AgentStream | None") -> None:
        """Ask for a session, as the agent of `previous` and not as its clone."""
        opening = pb.OpenSessionRequest(previous_session_id=previous and previous.session_id, previous_requests=2**32)
        self.send(pb.SessionRequest(open=opening))

    async def open(self, previous: "AgentStream | None" = None) -> None:
        self.resume(previous)
        self.session_id = (await self.read()).session.session_id

    def send(self, *requests: pb.SessionRequest) -> None:
        for request in requests:
            self._outgoing.put_nowait(request)

    def report(self, state: TaskState, *task_ids: str) -> None:
        status = types_pb2.TaskStatus(state=int(state))  # type: ignore[arg-type]
        reports = [pb.TaskStatusReport(task_id=task_id, status=status) for task_id in task_ids]
        self.send(pb.SessionRequest(reports=pb.UpdateTaskStatusRequest(reports=reports)))

    async def read(self) -> pb.SessionResponse:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            return await anext(self._responses)

    async def read_next(self, kind: str) -> pb.SessionResponse:
        """Read until a message of the kind comes."""
        while (response := await self.read()).WhichOneof("what") != kind:
            pass
        return response

    async def read_to_the_end(self) -> list[pb.SessionResponse]:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            return [response async for response in self._responses]

    def end_requests(self) -> None:
        self._outgoing.put_nowait(None)

    async def vanish(self) -> None:
        await self._responses.aclose()


class Leader:
    """A leader's dispatcher with one node, its tasks and its session."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.store = Store()
        writer = Writer(SingleNodeConsensus(self.store), self.store, clock=self.clock, entropy=SYSTEM_ENTROPY)
        self.writer = writer
        self.edge = Dispatcher(
            store=self.store, writer=writer, clock=self.clock, entropy=SYSTEM_ENTROPY, hooks=FEATURES
        )
        self.servicer = DispatcherServicer(lambda: self.edge)
        self.agent = AgentStream(self.servicer)
        self.running: asyncio.Task[None]

    async def write(self, *changes: Change) -> None:
        await self.writer.write(changes)

    async def report(self, state: TaskState, *task_ids: str) -> pb.UpdateTaskStatusResponse:
        self.agent.report(state, *task_ids)
        return (await self.agent.read_next("reports")).reports

    async def write_report(self, state: TaskState, task_id: str) -> None:
        """Have a report written beside others."""
        await self.edge.reports.write([Report("n1", task_id, TaskStatus(state=state))])

    def states(self) -> set[TaskState]:
        return {task.state for task in self.store.view.tasks()}


async def never(changes: Any) -> Any:
    await asyncio.Event().wait()


TASK_IDS = [f"t{number:02}" for number in range(TASKS)]


@pytest.fixture
async def leader() -> AsyncIterator[Leader]:
    made = Leader()
    tasks = [
        a_task(id, service=WEB, node="n1", slot=slot, state=TaskState.ASSIGNED, version=0)
        for slot, id in enumerate(TASK_IDS, start=1)
    ]
    objects: list[Any] = [a_cluster(version=0), a_node("n1", version=0), WEB, a_revision(WEB, version=0), *tasks]
    await made.write(*map(Create, objects))
    set_caller(Caller(node_id="n1", role=Role.WORKER, expires_at=made.clock.now() + 1_000))
    made.running = asyncio.create_task(made.edge.run(StrictFailureLog()))
    await asyncio.sleep(0)
    await made.agent.open()
    yield made
    await made.agent.vanish()
    made.running.cancel()
    await asyncio.gather(made.running, return_exceptions=True)


async def test_each_heartbeat_response_carries_the_heartbeat_period(leader: Leader):
    leader.agent.send(*[HEARTBEAT] * 3)
    answers = [(await leader.agent.read_next("heartbeat")).heartbeat for _ in range(3)]
    assert [answer.period_seconds for answer in answers] == [leader.edge.nodes.period_seconds] * 3


async def test_a_session_ends_when_another_one_of_the_node_opens_and_its_requests_no_longer_count(leader: Leader):
    await leader.agent.read_next("assignments")
    following = AgentStream(leader.servicer)
    await following.open(leader.agent)
    with pytest.raises(SessionOver):
        leader.edge.count_heartbeat(current_caller(), leader.agent.session_id)
    leader.agent.report(TaskState.RUNNING, "t01")
    assert await leader.agent.read_to_the_end() == []
    assert leader.store.view.task("t01").state is TaskState.ASSIGNED
    following.send(HEARTBEAT)
    await following.read_next("heartbeat")
    await following.vanish()


async def test_a_session_ends_after_its_agents_last_requests_are_answered(leader: Leader):
    await leader.agent.read_next("assignments")
    leader.agent.report(TaskState.RUNNING, "t00")
    leader.agent.send(HEARTBEAT)
    leader.agent.end_requests()
    answers = [response.WhichOneof("what") for response in await leader.agent.read_to_the_end()]
    assert sorted(answers) == ["heartbeat", "reports"]


async def test_a_session_ends_when_its_node_disconnects_gracefully(leader: Leader):
    await leader.servicer.Leave(pb.LeaveRequest(session_id=leader.agent.session_id), None)
    assert await leader.agent.read_to_the_end() == []


@pytest.mark.parametrize("request_kind", ["heartbeat", "reports"])
async def test_a_session_ends_with_the_certificate_it_was_opened_with(leader: Leader, request_kind: str):
    await leader.report(TaskState.RUNNING, "t00")
    leader.clock.advance(1_001)
    leader.agent.send(HEARTBEAT) if request_kind == "heartbeat" else leader.agent.report(TaskState.RUNNING, "t01")
    with pytest.raises(PermissionDenied, match="expired"):
        await leader.agent.read_to_the_end()
    assert leader.store.view.task("t01").state is TaskState.ASSIGNED


async def test_heartbeats_of_a_node_that_was_removed_are_refused(leader: Leader):
    leader.agent.send(HEARTBEAT)
    await leader.agent.read_next("heartbeat")
    await leader.write(Delete("node", "n1"))
    leader.agent.send(HEARTBEAT)
    with pytest.raises(PermissionDenied, match="removed"):
        await leader.agent.read_to_the_end()


async def test_only_the_first_message_opens_a_session(leader: Leader):
    early = AgentStream(leader.servicer)
    early.send(HEARTBEAT)
    with pytest.raises(InvalidArgument, match="must open the session"):
        await early.read()
    leader.agent.send(pb.SessionRequest(open=pb.OpenSessionRequest()))
    with pytest.raises(InvalidArgument, match="unexpected message"):
        await leader.agent.read_to_the_end()


@pytest.mark.parametrize("version", ["0.1.0", "0.6.0+20270101.gabc"])
async def test_an_agent_from_before_the_previous_release_opens_no_session(leader: Leader, version: str):
    old = AgentStream(leader.servicer)
    old.send(pb.SessionRequest(open=pb.OpenSessionRequest(description={"engine_version": version})))
    with pytest.raises(FailedPrecondition, match="too old for a rolling upgrade"):
        await old.read()
    assert leader.store.view.node("n1").description.engine_version != version


async def test_an_oversized_node_description_opens_no_session(leader: Leader):
    """Stored, it would not fit the entry that declares the node down, and end every manager that leads."""
    talkative = AgentStream(leader.servicer)
    description = types_pb2.NodeDescription(engine_labels={"novel": "x" * 1_572_500})
    talkative.send(pb.SessionRequest(open=pb.OpenSessionRequest(description=description)))
    with pytest.raises(InvalidArgument, match="bytes"):
        await talkative.read()


def hears(leader: Leader, node_id: str, heard: list[str]) -> None:
    leader.edge.listen_to_session_updates(node_id, lambda: heard.append(node_id))


async def test_a_role_change_notifies_only_its_node_and_a_manager_change_all(leader: Leader):
    """There are thousands of sessions, and each that is woken costs the leader as much as a heartbeat."""
    await leader.agent.read_next("assignments")
    heard: list[str] = []
    for node_id in ("n1", "n2", "n3"):
        hears(leader, node_id, heard)
    n2 = a_node("n2", version=0)
    await leader.write(Create(n2))
    await asyncio.sleep(0)
    heard.clear()
    promoted = replace(n2, version=leader.store.view.version, role=Role.MANAGER, promotions=1)
    await leader.write(Update(promoted))
    await asyncio.sleep(0)
    assert heard == ["n2"]
    joined = replace(promoted, version=leader.store.view.version, manager_status=ManagerStatus("raft-n2", "n2:2377"))
    await leader.write(Update(joined))
    managers = (await leader.agent.read_next("session")).session.managers
    assert [manager.addr for manager in managers] == ["n2:2377"]
    assert set(heard) == {"n1", "n2", "n3"}


async def test_notifying_thousands_of_a_manager_change_yields_to_the_event_loop(leader: Leader):
    heard: list[str] = []
    for number in range(1_000):
        hears(leader, f"w{number}", heard)
    await leader.write(Create(replace(a_node("m2", version=0), manager_status=ManagerStatus("raft-m2", "m2:2377"))))
    most_in_a_turn = 0
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while len(heard) < 1_000:
            before = len(heard)
            await asyncio.sleep(0)
            most_in_a_turn = max(most_in_a_turn, len(heard) - before)
    assert most_in_a_turn <= edge.SESSIONS_NOTIFIED_PER_YIELD


async def test_a_heartbeat_is_answered_while_a_report_waits_for_the_disk(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(leader.writer, "write_batch", never)
    leader.agent.report(TaskState.RUNNING, "t00")
    leader.agent.send(HEARTBEAT)
    await leader.agent.read_next("heartbeat")


async def test_answers_overtake_the_assignments_of_an_agent_that_reads_slowly(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(assignments, "TASKS_PER_PART", 1)
    slow = AgentStream(leader.servicer)
    await slow.open(leader.agent)
    slow.send(HEARTBEAT)
    read = [await slow.read()]
    while read[-1].WhichOneof("what") != "assignments" or read[-1].assignments.is_continued:
        read.append(await slow.read())
    assert "heartbeat" in [response.WhichOneof("what") for response in read[:3]]
    parts = [response.assignments for response in read if response.HasField("assignments")]
    assert [len(part.assigned) for part in parts] == [1] * TASKS
    assert [assignment.task.task.id for part in parts for assignment in part.assigned] == TASK_IDS
    assert {(part.type, part.applies_to, part.results_in) for part in parts} == {(pb.AssignmentsMessage.COMPLETE, 0, 1)}
    await slow.vanish()


async def test_a_report_is_written_and_answered_with_the_period_as_a_heartbeat_is(leader: Leader):
    answer = await leader.report(TaskState.RUNNING, *TASK_IDS)
    assert leader.states() == {TaskState.RUNNING}
    assert answer.period_seconds == leader.edge.nodes.period_seconds


async def test_a_report_counts_as_a_heartbeat(leader: Leader, monkeypatch: pytest.MonkeyPatch):
    heard: list[tuple[str, str]] = []
    beat = leader.edge.nodes.beat
    monkeypatch.setattr(leader.edge.nodes, "beat", lambda *who: (heard.append(who), beat(*who)))
    await leader.report(TaskState.RUNNING, "t00")
    assert heard == [("n1", leader.agent.session_id)]


async def test_each_report_on_a_stream_is_answered_when_it_is_written(leader: Leader):
    for id in TASK_IDS[:3]:
        leader.agent.report(TaskState.RUNNING, id)
    states = []
    for _ in range(3):
        await leader.agent.read_next("reports")
        states.append([leader.store.view.task(id).state is TaskState.RUNNING for id in TASK_IDS[:3]])
    assert states == [[True, False, False], [True, True, False], [True, True, True]]


async def test_the_more_nodes_there_are_the_longer_each_of_them_gathers_its_reports(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(edge, "REPORTS_PER_SECOND_MAX", 10)
    for number in range(20):
        leader.edge.listen(f"n{number}", lambda _: None)
    assert (await leader.report(TaskState.RUNNING, "t00")).apart_seconds == 2.0


async def test_reports_that_find_the_queue_full_wait_and_are_written(leader: Leader, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(reports, "QUEUED_MAX", 2)
    monkeypatch.setattr(reports, "REPORTS_PER_WRITE", 1)
    await asyncio.gather(*(leader.write_report(TaskState.RUNNING, id) for id in TASK_IDS))
    assert leader.states() == {TaskState.RUNNING}


async def test_a_waiting_report_fails_when_leadership_is_lost(leader: Leader, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(leader.writer, "write_batch", never)
    under_way = asyncio.create_task(leader.write_report(TaskState.RUNNING, "t00"))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    waiting = asyncio.create_task(leader.write_report(TaskState.RUNNING, "t01"))
    await asyncio.sleep(0)
    leader.running.cancel()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        outcomes = await asyncio.gather(under_way, waiting, return_exceptions=True)
    assert [type(outcome) for outcome in outcomes] == [Unavailable, Unavailable]


async def test_a_report_overtaken_by_another_change_of_its_task_is_folded_again(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
):
    writes = leader.writer.write_batch

    async def overtaken_once(changes: Any) -> Any:
        monkeypatch.setattr(leader.writer, "write_batch", writes)
        # Somebody else changes a task between the decision and the write.
        task = leader.store.view.task("t07")
        await leader.write(Update(task))
        return await writes(changes)

    monkeypatch.setattr(leader.writer, "write_batch", overtaken_once)
    await leader.report(TaskState.RUNNING, *TASK_IDS)
    assert leader.states() == {TaskState.RUNNING}


@pytest.mark.long
async def test_tasks_placed_one_after_the_other_on_a_node_of_a_large_cluster_travel_together(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(edge, "ASSIGNMENTS_PER_SECOND_MAX", 1)  # one node: a second apart
    assert len((await leader.agent.read()).assignments.assigned) == TASKS
    following = asyncio.ensure_future(leader.agent.read())
    for number in range(5):
        await leader.write(Create(a_task(f"new{number}", service=WEB, node="n1", state=TaskState.ASSIGNED, version=0)))
    assert len((await following).assignments.assigned) == 5


async def test_a_node_gets_keepalives_while_others_open_their_sessions(leader: Leader, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(dispatcher, "QUEUED_NOTICE_SECONDS", 0.01)
    leader.edge.nodes._openings = others = asyncio.Semaphore(0)
    agent = AgentStream(leader.servicer)
    agent.resume(leader.agent)
    assert [(await agent.read()).session for _ in range(3)] == [pb.SessionMessage()] * 3
    others.release()
    while not (await agent.read()).session.session_id:
        pass
    await agent.vanish()


async def test_an_admitted_node_that_never_connects_is_down_after_its_timeout(leader: Leader):
    """Otherwise it would stay UNKNOWN until another leader expects it, and could be removed by force alone."""
    await leader.write(Create(a_node("late", state=NodeState.UNKNOWN, version=0)))
    _, commits = leader.store.view_and_watch({"node"})
    with commits:
        await asyncio.sleep(0)  # the dispatcher reads of it
        leader.clock.advance(FIRST_SESSION_SECONDS)
        await leader.edge.nodes.register("n1", NodeDescription(), "")  # this one is heard, and has the watch look
        assert leader.store.view.node("late").status.state is NodeState.UNKNOWN
        leader.clock.advance(60.0)
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while leader.store.view.node("late").status.state is not NodeState.DOWN:
                await anext(commits)


async def test_a_node_stays_ready_if_its_session_precedes_its_admission_event(leader: Leader):
    await leader.write(Create(a_node("quick", state=NodeState.UNKNOWN, version=0)))
    admitted = leader.store.view.node("quick")
    session_id, _ = await leader.edge.nodes.register("quick", NodeDescription(), "")
    leader.edge.nodes.admitted(admitted)
    leader.edge.nodes.beat("quick", session_id)
    await leader.edge.nodes.leave("quick", session_id)
    leader.edge.nodes.admitted(admitted)
    leader.clock.advance(1000.0)
    await leader.edge.nodes.register("n1", NodeDescription(), "")
    await asyncio.sleep(0)
    assert leader.store.view.node("quick").status.state is NodeState.DISCONNECTED


async def test_the_sessions_of_a_deposed_leader_end_in_batches(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(edge, "SESSIONS_ENDED_PER_YIELD", 2)
    made = Leader()
    made.running = asyncio.create_task(made.edge.run(StrictFailureLog()))
    await asyncio.sleep(0)
    ended = 0

    def end(_: str) -> None:
        nonlocal ended
        ended += 1

    monkeypatch.setattr(made.edge.nodes, "end", end)
    for number in range(7):
        made.edge.listen_to_session_updates(f"n{number}", lambda: None)
    made.running.cancel()
    in_a_turn = [0]
    while not made.running.done():
        in_a_turn.append(ended - sum(in_a_turn))
        await asyncio.sleep(0)
    assert (ended, max(in_a_turn)) == (7, 2)


@pytest.mark.parametrize(
    "user", [a_revision(WEB, spec_version=99, version=0), Stack("shop")], ids=["revision", "stack"]
)
async def test_images_are_rechecked_when_what_retained_them_is_deleted(
    leader: Leader, user: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_rechecked = asyncio.Event()
    monkeypatch.setattr(leader.edge.images, "recheck_holders", is_rechecked.set)
    await leader.write(Create(user))
    stored = leader.store.view.find(type(user), user.id)
    await asyncio.wait_for(is_rechecked.wait(), TIMEOUT_SECONDS)
    is_rechecked.clear()
    await leader.write(Delete(user.__struct_config__.tag, user.id, stored.version))
    await asyncio.wait_for(is_rechecked.wait(), TIMEOUT_SECONDS)
