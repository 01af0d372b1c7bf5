"""The Overview service on the real store: counts, incremental responses, pages of tasks, and scopes."""

import random
from typing import Any

import pytest
from lib.managers.access_api import OPERATOR, SHOP_OPERATOR, AccessApi, in_stack, label_of
from lib.managers.migration import with_attempts
from lib.managers.still_cluster import running
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import GIB, FakeClock, a_node, a_revision, a_service, a_task
from lib.specs.elevated import container
from msgspec.structs import replace

from pyswarm.cli.dashboard.cluster_state import ClusterState, updated
from pyswarm.cli.dashboard.records import Restarts, TaskCounts
from pyswarm.manager.api.overview.servicer import OverviewServicer
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import NodeStatus, TaskStatus
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType, NodeState, TaskState
from pyswarm.proto.v1 import overview_pb2 as pb

NOW = FakeClock().now()
LOOP = {"is_crash_loop": True}
ENDED = {"state": TaskState.FAILED, "desired": TaskState.SHUTDOWN}


class Api(AccessApi):
    def __init__(self) -> None:
        super().__init__()
        self.clock = FakeClock()
        self.overview = OverviewServicer(self.store, SingleNodeConsensus(self.store), self.clock)

    async def add(self, *objects: Object) -> None:
        await self.writer.write([Create(replace(each, version=0)) for each in objects])

    async def read(self, **fields: Any) -> pb.GetOverviewResponse:
        return pb.GetOverviewResponse.FromString(await self.overview.GetOverview(pb.GetOverviewRequest(**fields), None))

    async def state(self) -> ClusterState:
        return updated(ClusterState(), await self.read())

    async def page(self, **fields: Any) -> tuple[list[str], int]:
        encoded = await self.overview.ListTaskPage(pb.ListTaskPageRequest(**fields), None)
        response = pb.ListTaskPageResponse.FromString(encoded)
        return [task.id for task in response.tasks], response.total


@pytest.fixture
async def api() -> Any:
    return await Api.start()


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        (
            {0: TaskState.FAILED, 1: TaskState.FAILED, 2: TaskState.FAILED},
            Restarts(3, "exit 1", "t2", **LOOP),
        ),
        (
            {1: TaskState.FAILED, 2: TaskState.FAILED},
            Restarts(2, "exit 1", "t2", **LOOP),
        ),
        ({1: TaskState.SHUTDOWN, 2: TaskState.COMPLETE}, Restarts(1, "task: exited with status 0", "t2")),
        ({1: TaskState.FAILED, 2: TaskState.SHUTDOWN}, None),
    ],
)
async def test_restarts_in_a_row_are_counted_until_the_task_has_run_for_a_while(
    api: Api, history: dict[int, TaskState], expected: Restarts | None
):
    web = a_service("web")
    tasks = [replace(a_task("live", node="n1", state=TaskState.READY), attempt=3, created_at=NOW)]
    for attempt, state in history.items():
        err = "exit 1" if state.is_failure else ""
        ended = a_task(f"t{attempt}", node="n2", state=state, desired=TaskState.SHUTDOWN, since=NOW, err=err)
        if state is TaskState.SHUTDOWN:  # one that is moved away soon after its start does not end a row of exits
            ended = replace(ended, status=replace(ended.status, running_at=NOW - 3600))
        tasks.append(replace(ended, attempt=attempt))
    await api.add(web, a_revision(web), *with_attempts(web, tasks))
    api.clock.advance(301)
    assert (await api.state()).service_tasks["web"].restarts == expected
    encoded = await api.overview.ListTaskPage(pb.ListTaskPageRequest(node_id="n1"), None)
    assert list(pb.ListTaskPageResponse.FromString(encoded).restarts) == (["live"] if expected else [])

    await api.writer.write([Update(replace(api.store.view.task("live"), status=TaskStatus(TaskState.RUNNING)))])
    assert (await api.state()).service_tasks["web"].restarts is None


async def test_tasks_are_counted_by_what_they_are_doing(api: Api):
    web = a_service("web", replicas=4, spec_version=2, reserve_cpus=0.5, reserve_memory_bytes=GIB)
    await api.add(
        web,
        a_revision(web),
        a_revision(web, spec_version=1),
        a_node("lost", state=NodeState.DOWN),
        a_task("new", service=web, slot=1, node="n1"),
        a_task("old", service=web, slot=2, node="n1", spec_version=1),
        a_task("starts", service=web, slot=3, node="n1", state=TaskState.PREPARING),
        a_task("stops", service=web, slot=3, node="n1", desired=TaskState.SHUTDOWN),
        a_task("stranded", service=web, slot=4, node="lost", desired=TaskState.SHUTDOWN),
        a_task("waits", service=web, slot=4, state=TaskState.PENDING, err="no suitable node"),
        a_task("failed", service=web, slot=1, node="n1", since=NOW - 10, err="exit 1", **ENDED),
        a_task("long-ago", service=web, slot=1, node="n1", since=NOW - 301, err="exit 2", **ENDED),
    )
    state = await api.state()
    assert state.service_tasks["web"] == TaskCounts(2, 1, 1, 1, 1, up_to_date=1)
    assert state.node_tasks["n1"] == TaskCounts(2, 0, 1, 1, 1, 2 * 10**9, 4 * GIB)
    response = await api.read()
    problems = {c.id: (c.problem, c.problem_task_id) for c in (*response.service_counts, *response.node_counts)}
    assert (problems["web"], problems["n1"]) == (("no suitable node", "waits"), ("exit 1", "failed"))
    assert state.services["web"].health.cause == "no suitable node"
    assert (state.services["web"].running, state.services["web"].desired) == (2, 4)

    api.clock.advance(300)
    assert not updated(state, await api.read(after_version=state.version, all_counts=True)).service_tasks["web"].failed


async def test_a_response_has_only_what_changed_unless_that_is_unknown(api: Api):
    await api.add(*running(["shop_web", "shop_db"], replicas=2, nodes=4))
    version = (await api.read()).version
    await api.writer.write([Delete("task", "shop_db-1")])
    response = await api.read(after_version=version)
    assert [counts.id for counts in (*response.node_counts, *response.service_counts)] == ["w3", "shop_db"]
    assert (response.is_complete, len(response.nodes), len(response.services)) == (False, 0, 0)
    assert (await api.read(after_version=response.version + 1)).is_complete


def random_change(api: Api, rng: random.Random, number: int) -> Change:
    snapshot = api.store.view
    node, task = rng.choice(list(snapshot.nodes())), rng.choice(list(snapshot.tasks()))
    service, name = rng.choice(list(snapshot.services())), f"{rng.choice(['shop', 'blog'])}_{rng.random()}"
    status = TaskStatus(rng.choice([TaskState.STARTING, TaskState.RUNNING, TaskState.FAILED]), timestamp=NOW)
    changes: list[Change] = [
        Create(a_node(f"x{number}", hostname=f"w{rng.randrange(30)}", version=0)),
        Update(replace(node, status=NodeStatus(rng.choice([NodeState.READY, NodeState.DOWN])))),
        Update(replace(node, description=replace(node.description, hostname=f"h{rng.randrange(30)}"))),
        Delete("node", node.id),
        Create(a_service(name, spec=in_stack(name, is_global=rng.random() < 0.5), version=0)),
        Update(replace(service, spec=replace(service.spec, labels=label_of(name)))),
        Delete("service", service.id),
        Create(a_task(f"t{number}", service=service, node=node, slot=number, version=0)),
        Update(replace(task, status=status)),
        Update(replace(task, desired_state=TaskState.SHUTDOWN)),
        Delete("task", task.id),
    ]
    return rng.choices(changes, weights=[2, 3, 1, 1, 2, 1, 1, 3, 3, 3, 1])[0]


@pytest.mark.long
@pytest.mark.parametrize("user", [None, SHOP_OPERATOR], ids=["root", "scoped"])
async def test_following_the_changes_gives_the_same_state_as_reading_everything(api: Api, user: Any):
    rng = random.Random(179)
    await api.add(*running([f"{stack}_{n}" for stack in ("shop", "blog") for n in range(4)], replicas=3, nodes=8))
    api.act_as(user)
    state = await api.state()
    for number in range(120):
        api.act_as(None)
        await api.writer.write([random_change(api, rng, number)])
        api.act_as(user)
        state, whole = updated(state, await api.read(after_version=state.version)), await api.state()
        assert state == whole
        assert (list(state.nodes), list(state.services)) == (list(whole.nodes), list(whole.services))


async def test_tasks_are_listed_by_the_page(api: Api):
    await api.add(
        *running(["shop_web", "blog_web"], replicas=3, nodes=2),
        a_task("replaced", service="shop_web", slot=2, node="w1", created_at=-1, **ENDED),
    )
    assert await api.page(offset=2, limit=2) == (["blog_web-3", "shop_web-1"], 6)
    assert await api.page(stack="shop", offset=2) == (["shop_web-3"], 3)
    assert await api.page(service_id="shop_web", with_history=True, limit=3) == (
        ["shop_web-1", "shop_web-2", "replaced"],
        4,
    )
    assert await api.page(node_id="w1") == (["blog_web-2", "shop_web-1", "shop_web-3"], 3)
    assert await api.page(task_id="replaced") == (["shop_web-2", "replaced"], 2)
    assert [await api.page(**{field: "unknown"}) for field in ("service_id", "node_id", "task_id")] == [([], 0)] * 3


async def test_a_scoped_user_sees_nothing_of_other_stacks(api: Api):
    await api.add(*running(["shop_web", "blog_web", "blog_old"], replicas=2, nodes=1))
    version = api.store.view.version
    await api.writer.write([Delete("service", "blog_old"), Delete("task", "blog_web-1")])
    api.act_as(SHOP_OPERATOR)
    assert "blog" not in f"{await api.read()} {await api.read(after_version=version, all_counts=True)}"
    assert (await api.state()).node_tasks["w1"].running == 2
    assert await api.page(node_id="w1") == await api.page() == (["shop_web-1", "shop_web-2"], 2)
    assert await api.page(task_id="blog_web-2") == await api.page(service_id="blog_web") == ([], 0)
    with pytest.raises(NotFound):
        await api.overview.GetRestriction(pb.GetRestrictionRequest(service_id="blog_web"), None)


async def test_an_elevated_service_is_restricted_for_an_operator_only(api: Api):
    await api.create(in_stack("shop_web"))
    await api.create(container(mounts=(Mount(MountType.BIND, "/etc", "/host"),))(in_stack("shop_agent")))

    async def reason(name: str) -> str:
        return (await api.overview.GetRestriction(pb.GetRestrictionRequest(service_id=name), None)).reason

    assert await reason("shop_agent") == ""
    api.act_as(OPERATOR)
    assert "bind mount /etc" in await reason("shop_agent")
    assert await reason("shop_web") == ""
