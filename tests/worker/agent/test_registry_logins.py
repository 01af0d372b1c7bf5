"""An agent pulls with the logins that the managers send, and then with the node's own."""

from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from lib.fakes.agent_on_fakes import assigned, running_agent
from lib.fakes.runtime import FakeRuntime
from lib.util.timeouts import eventually

from pyswarm.common.values.logins import password_login
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.logins import ANONYMOUS, Login
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.dispatcher.assignments import AssignmentUpdate
from pyswarm.worker.agent.tasks.journal import Journal

GOOD, EXPIRED = password_login("me", "good"), password_login("me", "expired")


class PrivateRegistry(FakeRuntime):
    def __init__(self, accepted: Login) -> None:
        super().__init__()
        self.accepted = accepted
        self.tried: list[Login] = []
        self.on_pull: Callable[[], None] = lambda: None

    async def pull(self, reference: str, login: Login = ANONYMOUS) -> AsyncIterator[pb.PullProgress]:
        self.tried.append(login)
        self.on_pull()
        if login != self.accepted:
            raise PermissionDenied(f"attempt {len(self.tried)} was denied")
        yield pb.PullProgress(image=pb.Image(id=reference))


def with_logins(*logins: Login) -> AssignmentUpdate:
    return AssignmentUpdate(is_complete=True, tasks=(assigned("t1"),), needs={"logins": {"web:1": logins}})


@pytest.mark.parametrize(("accepted", "attempts"), [(GOOD, 2), (ANONYMOUS, 3)], ids=["the cluster's", "the node's"])
async def test_an_expired_login_falls_back_to_the_next(tmp_path: Path, accepted: Login, attempts: int):
    runtime = PrivateRegistry(accepted)
    async with running_agent(tmp_path, runtime) as node:
        node.agent.take(with_logins(EXPIRED, GOOD))
        await node.until("t1", TaskState.RUNNING)
        assert node.agent.statuses()["t1"].state is TaskState.RUNNING
        assert runtime.tried == [EXPIRED, GOOD, ANONYMOUS][:attempts]
        stored = b"".join(file.read_bytes() for file in tmp_path.rglob("*") if file.is_file())
        assert b"web:1" in stored
        assert GOOD.password.encode() not in stored


async def test_a_task_is_rejected_with_the_first_refusal(tmp_path: Path):
    async with running_agent(tmp_path, PrivateRegistry(GOOD)) as node:
        node.agent.take(with_logins(EXPIRED))
        await node.until("t1", TaskState.REJECTED)
        assert node.agent.statuses()["t1"].err == "No such image: web:1: attempt 1 was denied"


async def test_a_login_that_is_replaced_during_a_pull_is_tried(tmp_path: Path):
    runtime = PrivateRegistry(GOOD)
    async with running_agent(tmp_path, runtime) as node:
        runtime.on_pull = lambda: node.agent.take(AssignmentUpdate(False, needs={"logins": {"web:1": (GOOD,)}}))
        node.agent.take(with_logins(EXPIRED))
        await node.until("t1", TaskState.RUNNING)
        assert runtime.tried == [EXPIRED, GOOD]


async def test_a_restarted_agent_waits_for_its_logins_instead_of_rejecting_the_task(tmp_path: Path):
    journal = Journal(tmp_path / "tasks")
    journal.load()
    journal.write(assigned("t1"))
    await journal.synced()
    runtime = PrivateRegistry(GOOD)
    async with running_agent(tmp_path, runtime) as node:
        status = node.agent.images.status("web:1")
        await eventually(lambda: "waiting for the managers" in str(status.reason()))
        node.agent.take(with_logins(GOOD))
        await node.until("t1", TaskState.RUNNING)
        assert node.agent.statuses()["t1"].state is TaskState.RUNNING
        assert runtime.tried == [ANONYMOUS, GOOD]
