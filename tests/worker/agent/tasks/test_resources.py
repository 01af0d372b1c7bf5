"""A task's resources: prepared in order and released in reverse, also after a failure or a crash halfway."""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from unittest.mock import Mock

import pytest
from lib.fakes.task_harness import TaskHarness
from lib.util.timeouts import TIMEOUT_SECONDS, eventually
from msgspec.structs import replace

from pyswarm.proto.errors import NotFound, PermissionDenied
from pyswarm.proto.model.confinement import Confinement
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1.runtime_pb2 import ExecConfig
from pyswarm.worker.agent.relay.operations import Operations
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.resources import Prepared, TaskResource

NAMES = ("image", "network", "files", "container")


class TracedResource(TaskResource):
    """Records when it is prepared and released; `prepares` may fail, or wait for ever."""

    def __init__(self, name: str, trace: list[str], prepares: Callable[[], object]) -> None:
        self.outlives_task = name in ("image", "container")
        self._name = name
        self._trace = trace
        self._prepares = prepares

    async def prepare(self, task: AcceptedTask, given: Prepared) -> Prepared:
        self._trace.append(self._name)
        if self._prepares() == "never":
            await asyncio.Event().wait()
        return replace(given, containers={task.task.id: pb.Container(id=task.task.id, state=pb.CREATED)})

    async def release(self, task_id: str) -> None:
        self._trace.append(f"no {self._name}")


def nothing() -> None:
    """Go on."""


def traced(trace: list[str], at: str = "", how: Callable[[], object] = nothing) -> tuple[TaskResource, ...]:
    """Return resources of which the one called `at` is prepared by `how`."""
    return tuple(TracedResource(name, trace, how if name == at else nothing) for name in NAMES)


def refuse() -> None:
    raise NotFound("it cannot be had")


async def test_a_task_that_ends_keeps_its_container_until_it_is_forgotten(driven: TaskHarness):
    trace: list[str] = []
    driven.accepted = replace(driven.accepted, task=replace(driven.accepted.task, desired_state=TaskState.READY))
    driven.controller = driven.make(traced(trace))
    driven.start()
    await driven.until(TaskState.READY)
    assert trace == list(NAMES)
    driven.desire(TaskState.SHUTDOWN)
    await eventually(lambda: trace[4:] == ["no files", "no network"])
    driven.controller.unassign()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        assert driven.running is not None
        await driven.running
    assert trace[6:] == ["no container", "no files", "no network", "no image"]


@pytest.mark.parametrize(
    ("at", "released"),
    [
        pytest.param("image", [], id="image"),
        pytest.param("network", ["no network"], id="network"),
        pytest.param("files", ["no files", "no network"], id="files"),
        pytest.param("container", ["no files", "no network"], id="container"),
    ],
)
async def test_a_task_that_fails_halfway_releases_what_it_may_have_acquired(
    driven: TaskHarness, at: str, released: list[str]
):
    trace: list[str] = []
    driven.controller = driven.make(traced(trace, at, refuse))
    driven.start()
    assert (await driven.until(TaskState.REJECTED)).err == "it cannot be had"
    prepared = list(NAMES[: NAMES.index(at) + 1])
    await eventually(lambda: trace == prepared + released)


@pytest.mark.parametrize("at", NAMES)
async def test_after_a_crash_halfway_the_next_agent_prepares_or_releases_everything(driven: TaskHarness, at: str):
    trace: list[str] = []
    driven.controller = driven.make(traced(trace, at, lambda: "never"))
    driven.start()
    await eventually(lambda: trace[-1:] == [at])
    await driven.stop()
    (driven.accepted,) = driven.journal.load()

    trace.clear()
    driven.controller = driven.make(traced(trace, "container", lambda: "never"))
    driven.start()
    await eventually(lambda: trace == list(NAMES))
    await driven.stop()

    trace.clear()
    driven.controller = driven.make(traced(trace))
    driven.desire(TaskState.SHUTDOWN)
    driven.start()
    await eventually(lambda: trace == ["no files", "no network"])


async def test_the_node_policy_rejects_a_task_whatever_a_manager_sends(driven: TaskHarness):
    spec = driven.accepted.spec
    container = replace(spec.container_spec, confinement=Confinement(privileged=True))
    driven.accepted = replace(driven.accepted, spec=replace(spec, container_spec=container))
    driven.controller = driven.make()
    driven.start()
    status = await driven.until(TaskState.RUNNING)
    assert status.state is TaskState.REJECTED
    assert "privileged not allowed on host1" in status.err


@pytest.mark.parametrize(("is_privileged", "is_allowed_by_node"), [(True, True), (True, False), (False, False)])
def test_the_node_policy_also_decides_on_a_privileged_exec(is_privileged: bool, is_allowed_by_node: bool) -> None:
    operations = Operations(Mock(), allows_privileged=is_allowed_by_node, open_stream=Mock())
    with pytest.raises(PermissionDenied) if is_privileged and not is_allowed_by_node else nullcontext():
        operations._check_policy(ExecConfig(privileged=is_privileged))
