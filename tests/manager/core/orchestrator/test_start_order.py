"""A service that depends on others starts once they are there: the first time, and never again."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_node, explain_service, explain_task
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import Dependency, GlobalJob, ReplicatedJob, RestartPolicy, ServiceSpec
from pyswarm.proto.model.states import RestartCondition, StartCondition, TaskState

STARTED, HEALTHY, COMPLETED = StartCondition.STARTED, StartCondition.HEALTHY, StartCondition.COMPLETED
ONCE = RestartPolicy(condition=RestartCondition.NONE)


def after(spec: ServiceSpec, *others: str, condition: StartCondition = HEALTHY, is_optional: bool = False):
    return replace(spec, depends_on=tuple(Dependency(name, condition, is_optional) for name in others))


@pytest.fixture
def world() -> World:
    return World()


def wait_reasons(world: World, name: str) -> set[str]:
    return {task.status.err for task in world.tasks(name)}


def states(world: World, name: str) -> set[TaskState]:
    return {task.state for task in world.tasks(name) if task.is_live}


def test_tasks_wait_visibly_and_start_once_the_dependency_is_healthy(world: World) -> None:
    world.unwell.add("r/db:1")
    world.create(after(a_service_spec("web", replicas=3), "db"))
    world.create(a_service_spec("db", image="r/db:1", replicas=2))
    for _ in range(20):
        world.round()
    assert states(world, "web") == {TaskState.NEW}
    assert wait_reasons(world, "web") == {"waits until db is healthy"}
    assert not any("web" in fact for fact in explain_node(world.snapshot, next(world.snapshot.nodes()), []).facts)
    world.unwell.clear()
    world.settle()
    assert len(world.running("web")) == 3
    assert world.service("web").hold is None


def test_the_started_condition_does_not_wait_for_health(world: World) -> None:
    world.unwell.add("r/db:1")
    world.create(after(a_service_spec("web"), "db", condition=STARTED))
    world.create(a_service_spec("db", image="r/db:1"))
    for _ in range(20):
        world.round()
    assert states(world, "db") == {TaskState.STARTING}
    assert len(world.running("web")) == 1


@pytest.mark.parametrize(
    "first",
    [
        a_service_spec("first", job=ReplicatedJob(total_completions=2)),
        a_service_spec("first", job=GlobalJob()),
    ],
    ids=["a replicated job", "a global job"],
)
def test_a_service_waits_for_a_job_to_complete(world: World, first: ServiceSpec) -> None:
    world.create(after(a_service_spec("web"), "first", condition=COMPLETED))
    world.create(first)
    was_complete: list[bool] = []

    def look(world: World) -> None:
        if states(world, "web") - {TaskState.NEW}:
            was_complete.append(all(t.state is TaskState.COMPLETE for t in world.tasks("first")))

    world.after_round.append(look)
    world.settle()
    assert len(world.running("web")) == 1
    assert all(was_complete)


def test_a_program_that_ends_once_has_completed_too(world: World) -> None:
    world.create(after(a_service_spec("web"), "first", condition=COMPLETED))
    world.create(a_service_spec("first", restart=ONCE))
    world.settle()
    assert wait_reasons(world, "web") == {"waits until first has completed"}
    world.end(*world.running("first"))
    world.settle()
    assert len(world.running("web")) == 1


def test_started_tasks_are_unaffected_by_their_dependencies(world: World) -> None:
    world.create(a_service_spec("db"))
    world.create(after(a_service_spec("web", replicas=2), "db"))
    world.settle()
    before = {t.id for t in world.running("web")}
    world.scale("db", 0)
    world.settle()
    assert {t.id for t in world.running("web")} == before
    for node in ("n1", "n2", "n3"):
        world.kill(node)
    for node in ("n1", "n2", "n3"):
        world.boot(node)
    world.scale("web", 3)
    world.settle()
    assert len(world.running("web")) == 3


def test_a_service_that_runs_does_not_wait_for_what_it_comes_to_depend_on(world: World) -> None:
    world.create(a_service_spec("web"))
    world.settle()
    world.update(after(a_service_spec("web", image="r/web:2"), "db"))
    world.settle()
    assert len(world.fresh("web")) == len(world.running("web")) == 1


@pytest.mark.parametrize(
    ("other", "problem", "remedy"),
    [
        (None, "there is no service db", "take it out of depends_on"),
        (a_service_spec("db", replicas=0), "db has 0 replicas", "`pyswarm service scale db=1`"),
        (a_service_spec("db", image="r/broken", restart=ONCE), "db was given up: ", "service update --force db`"),
        (
            a_service_spec("db", image="r/broken", job=ReplicatedJob(), restart=ONCE),
            "db failed: ",
            "service update --force db`",
        ),
    ],
    ids=["not there", "scaled to 0", "given up", "a failed job"],
)
def test_a_dependency_that_can_never_be_met_is_reported_with_a_remedy(
    world: World, other: ServiceSpec | None, problem: str, remedy: str
) -> None:
    world.broken.add("r/broken")
    if other is not None:
        world.create(other)
    world.create(after(a_service_spec("web"), "db"))
    world.create(after(a_service_spec("able"), "db", is_optional=True))
    world.settle()
    (why,) = wait_reasons(world, "web")
    assert why.startswith(f"waits until db is healthy; {problem}")
    (task,) = world.tasks("web")
    for found in (explain_service(world.snapshot, world.service("web"), []), explain_task(world.snapshot, task, [])):
        assert remedy in " ".join(found.remedies)
        assert not found.groups
    assert len(world.running("able")) == 1


def test_it_starts_when_what_blocked_it_is_fixed(world: World) -> None:
    world.create(after(a_service_spec("web"), "db"))
    world.create(a_service_spec("db", replicas=0))
    world.settle()
    world.scale("db", 1)
    world.settle()
    assert len(world.running("web")) == 1


def test_a_waiting_service_takes_up_what_is_changed_meanwhile(world: World) -> None:
    world.create(after(a_service_spec("web", replicas=2), "db"))
    world.settle()
    world.update(after(a_service_spec("web", image="r/web:2", replicas=2), "db"))
    world.settle()
    assert [t.spec_version for t in world.tasks("web")] == [2, 2]
    world.update(a_service_spec("web", image="r/web:2", replicas=2))
    world.settle()
    assert len(world.running("web")) == 2


def test_a_waiting_service_can_be_scaled_and_removed(world: World) -> None:
    web: Service = world.create(after(a_service_spec("web", replicas=3), "db"))
    world.settle()
    world.scale("web", 1)
    world.settle()
    assert len(world.tasks("web")) == 1
    world.apply(remove_service(world.snapshot, web.id).changes)
    world.settle()
    assert not list(world.snapshot.tasks())
