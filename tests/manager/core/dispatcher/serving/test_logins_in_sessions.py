"""Registry logins reach only the nodes whose live tasks need them."""

from collections.abc import Collection
from contextlib import AbstractAsyncContextManager

from lib.scale.sessions import Leader, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.common.values.logins import password_login
from pyswarm.proto.model.logins import ANONYMOUS, StoredLogin
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.worker.agent.dispatcher.assignments import read_assignments
from pyswarm.worker.agent.tasks.images import AssignedLogins

OWN, NEW, SHARED = (password_login("me", password) for password in ("own", "new", "shared"))
CLUSTER = a_cluster()
IMAGE, OTHER_IMAGE = "a.test/web:1", "b.test/db:1"
WEB = replace(a_service("web", image=IMAGE), logins=(StoredLogin("a.test", "web", OWN),))
DB = a_service("db", image=OTHER_IMAGE)
TASK = a_task("t1", service=WEB, node="n1")


class Agent:
    def __init__(self) -> None:
        self.logins = AssignedLogins()
        self.received = b""
        self.task_updates = 0

    def hear(self, message: pb.AssignmentsMessage) -> None:
        self.received += message.SerializeToString()
        update = read_assignments(message)
        self.task_updates += len(update.tasks)
        self.logins.take(update.needs["logins"])
        self.logins.forget(id for kind, id in update.withdrawn if kind == "logins")


def a_leader() -> AbstractAsyncContextManager[Leader]:
    tasks = [TASK, a_task("t2", service=DB, node="n2")]
    return leader_of([CLUSTER, a_node("n1"), a_node("n2"), WEB, DB, a_revision(WEB), a_revision(DB), *tasks])


async def connected(leader: Leader, node_id: str, kinds: Collection[str] = ("task", "logins")) -> Agent:
    if leader.edge is None:
        await leader.lead()
    agent = Agent()
    await leader.open(node_id, agent.hear, kinds=kinds)
    await time_passes()
    return agent


@on_a_virtual_clock
async def test_logins_follow_the_tasks_that_need_them():
    async with a_leader() as leader:
        with_task, without = await connected(leader, "n1"), await connected(leader, "n2")
        assert with_task.logins.to_try(IMAGE) == (OWN, ANONYMOUS)

        await leader.write(replace(WEB, logins=(StoredLogin("a.test", "web", NEW),)))
        await time_passes()
        assert with_task.logins.to_try(IMAGE) == (NEW, ANONYMOUS)

        await leader.write(replace(CLUSTER, logins=(StoredLogin("a.test", login=SHARED),)))
        await time_passes()
        assert with_task.logins.to_try(IMAGE) == (NEW, SHARED, ANONYMOUS)
        assert with_task.task_updates == 1

        await leader.write(replace(TASK, status=replace(TASK.status, state=TaskState.FAILED)))
        await time_passes()
        assert with_task.logins.to_try(IMAGE) == (ANONYMOUS,)

        for login in (OWN, NEW, SHARED):
            assert login.password.encode() in with_task.received
            assert login.password.encode() not in without.received


@on_a_virtual_clock
async def test_a_logout_withdraws_the_clusters_login():
    async with a_leader() as leader:
        await leader.write(replace(CLUSTER, logins=(StoredLogin("b.test", login=SHARED),)))
        agent = await connected(leader, "n2")
        assert agent.logins.to_try(OTHER_IMAGE) == (SHARED, ANONYMOUS)
        await leader.write(CLUSTER)
        await time_passes()
        assert agent.logins.to_try(OTHER_IMAGE) == (ANONYMOUS,)
