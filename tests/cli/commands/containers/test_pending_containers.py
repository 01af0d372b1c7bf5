"""`exec`, `attach`, `logs -f` and `wait` for the container of a task that its node is still preparing."""

from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from typing import Any

import pytest
from lib.fakes.control import serving
from lib.specs.builders import a_task
from msgspec.structs import replace

from pyswarm.cli.library.containers import pending
from pyswarm.cli.library.containers.pending import journal_file, read_accepted_tasks
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc
from pyswarm.worker.agent.tasks.journal import AcceptedTask, Journal
from pyswarm.worker.agent.tasks.template_values import task_name

TASK = AcceptedTask(a_task("task1", node="n1", state=TaskState.ASSIGNED), TaskSpec(), service_name="web")
NAME = "web.1.task1"


class FakeNode(runtime_pb2_grpc.RuntimeServicer):
    """A fake runtime and its agent's journal; one of `steps` runs after each poll for the container."""

    def __init__(self, journal: Journal) -> None:
        self.journal = journal
        self.steps: list[Callable[[], None]] = []
        self._container: pb.Container | None = None

    def reach(self, state: TaskState, container: "pb.ContainerState.ValueType | None" = None, err: str = "") -> None:
        self.journal.write(replace(TASK, status=TaskStatus(state, err=err)))
        if container is not None:
            config = pb.ContainerConfig(labels={"pyswarm.task.name": NAME})
            self._container = pb.Container(id="task1", config=config, state=container)

    async def ListContainers(self, request: Any, context: Any) -> pb.ListContainersResponse:
        return pb.ListContainersResponse(containers=[self._container] if self._container else [])

    async def GetContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        found = self._container
        if self.steps:
            self.steps.pop(0)()
        if found is None:
            raise NotFound(f"no such container: {request.id}")
        return found

    async def ExecContainer(self, inputs: Any, context: Any) -> AsyncIterator[pb.ExecOutput]:
        self._must_run()
        yield pb.ExecOutput(stdout=b"0\n")
        yield pb.ExecOutput(end=pb.ExecEnd())

    AttachContainer = ExecContainer

    async def ReadLogs(self, request: Any, context: Any) -> AsyncIterator[pb.LogRecord]:
        self._must_run()
        yield pb.LogRecord(pieces=[{"stream": "stdout", "data": b"0"}])

    async def WaitContainer(self, request: Any, context: Any) -> pb.Container:
        self._must_run()
        return pb.Container()

    def _must_run(self) -> None:
        if self._container is None or self._container.state != pb.CONTAINER_RUNNING:
            raise FailedPrecondition("container task1 is not running", remedy="Start it first.")


@pytest.fixture
def node(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNode]:
    monkeypatch.setattr(pending, "POLL_SECONDS", 0)
    made = FakeNode(Journal(journal_file(pyswarm.paths).parent))
    made.reach(TaskState.PREPARING)
    with serving(pyswarm.paths.runtime_socket, partial(runtime_pb2_grpc.add_RuntimeServicer_to_server, made)):
        yield made
    made.journal.close()


@pytest.mark.long
@pytest.mark.parametrize(
    "words", [("exec", NAME, "true"), ("attach", "--no-stdin", "task1"), ("logs", "-f", "tas"), ("wait", NAME)]
)
def test_a_task_that_pulls_its_image_is_waited_for(pyswarm: Any, node: FakeNode, words: tuple[str, ...]) -> None:
    node.steps = [partial(node.reach, TaskState.READY, pb.CREATED)] * 2
    node.steps += [partial(node.reach, TaskState.STARTING, pb.CONTAINER_RUNNING)]
    result = pyswarm.run("container", *words)
    assert (result.status, result.out, result.err) == (0, "0\n", f"Waiting for task {NAME} to start.\n")


def test_a_container_that_is_created_is_waited_for_until_it_runs(pyswarm: Any, node: FakeNode) -> None:
    node.reach(TaskState.READY, pb.CREATED)
    node.steps = [partial(node.reach, TaskState.STARTING, pb.CONTAINER_RUNNING)]
    assert pyswarm.ok("container", "exec", NAME, "true") == "0\n"


def test_an_unknown_name_fails_immediately(pyswarm: Any, node: FakeNode) -> None:
    assert pyswarm.fails("container", "exec", "web.2.task2", "true").startswith("Error: no such container")


def test_waiting_reports_why_the_task_was_rejected(pyswarm: Any, node: FakeNode) -> None:
    node.steps = [partial(node.reach, TaskState.REJECTED, err="no such image: web:9")]
    assert "will not start one: no such image: web:9" in pyswarm.fails("container", "exec", NAME, "true")


def test_waiting_ends_when_the_task_is_stopped_or_removed(pyswarm: Any, node: FakeNode) -> None:
    node.steps = [partial(node.journal.remove, "task1")]
    assert "was removed before it started" in pyswarm.fails("container", "exec", NAME, "true")
    node.journal.write(replace(TASK, task=replace(TASK.task, desired_state=TaskState.SHUTDOWN)))
    assert "Waiting" not in pyswarm.fails("container", "exec", NAME, "true")


def test_waiting_times_out(pyswarm: Any, node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending, "WAITING_SECONDS_MAX", 0)
    assert "`pyswarm why task1`" in pyswarm.fails("container", "exec", NAME, "true")


def test_task_names_match_the_agents_and_a_partial_journal_line_is_ignored(pyswarm: Any, node: FakeNode) -> None:
    of_global = replace(TASK, task=a_task("task2", slot=0, node="n1"))
    node.journal.write(of_global)
    with journal_file(pyswarm.paths).open("ab") as file:
        file.write(b'{"id":"task1","sta')
    assert [each.name for each in read_accepted_tasks(pyswarm.paths).values()] == [
        task_name(TASK),
        task_name(of_global),
    ]
