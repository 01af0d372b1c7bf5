"""The assessment of services whose tasks the real orchestrator has created."""

from collections.abc import Callable
from functools import partial
from itertools import product

import pytest
from lib.specs.builders import a_node, a_service, a_service_spec, a_task
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.rules.tasks.health import assess
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.health.counts import service_counts
from pyswarm.manager.store.changes import Update
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.attempts import EarlierAttempts
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.objects import FIRST_START_LABEL, Listeners, Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import CronSchedule, Dependency, PortConfig, ReplicatedJob, RestartPolicy, UpdateConfig
from pyswarm.proto.model.states import (
    Availability,
    FailureAction,
    NodeState,
    RestartCondition,
    StartCondition,
    TaskState,
    UpdateOrder,
)
from pyswarm.proto.v1 import types_pb2

IMAGE = "registry.lab:5000/web:1"
NEVER = RestartPolicy(RestartCondition.NONE)


def health(world: World, name: str = "web") -> ServiceHealth:
    return Assessor(world.snapshot, now=world.clock.now()).assess(world.service(name)).health


def verdict(world: World, name: str = "web") -> tuple[str, str, int, int]:
    result = health(world, name)
    return result.state, result.reason, result.serving, result.missing


def running(**of_spec: object) -> World:
    world = World()
    world.create(a_service_spec(**of_spec))
    world.run_for(1)
    return world


def set_status(world: World, task: Task, **fields: object) -> None:
    world.apply([Update(replace(task, status=replace(task.status, **fields)))])


def test_a_new_service_starts_and_then_serves_since_its_last_task_ran() -> None:
    world = World()
    world.create(a_service_spec(replicas=2))
    assert verdict(world) == ("starting", "starting", 0, 2)
    world.run_for(1)
    since = max(task.status.running_at for task in world.running("web"))
    young = health(world)
    world.run_for(600)
    assert health(world) == young == ServiceHealth("serving", "ready", "2 replicas serve", since=since, serving=2)


@pytest.mark.parametrize(("replicas", "state"), [(1, "down"), (3, "degraded")])
def test_one_crash_is_a_problem_only_until_the_replacement_runs(replicas: int, state: str) -> None:
    world = running(replicas=replicas)
    crashed, crashed_at = world.running("web")[0], world.clock.now()
    world.fail(crashed)
    world.run_for(1)
    assert verdict(world) == (state, "restarting", replicas - 1, 1)
    assert (health(world).since, health(world).task_id) == (crashed_at, crashed.id)
    world.run_for(10)
    assert verdict(world) == ("serving", "restarted", replicas, 0)
    world.run_for(60)
    assert verdict(world) == ("serving", "ready", replicas, 0)


@pytest.mark.long
@pytest.mark.parametrize("history_limit", [1, 5, -1])
def test_a_crash_loop_lasts_until_a_task_has_run_for_a_minute(history_limit: int) -> None:
    world = World()
    cluster = world.snapshot.cluster
    world.apply([Update(replace(cluster, spec=replace(cluster.spec, task_history_retention_limit=history_limit)))])
    world.crash_after[IMAGE] = 10
    world.create(a_service_spec())
    world.run_for(30)
    for _ in range(40):
        assert (health(world).state, health(world).missing) == ("crash loop", 1)
        world.run_for(7)
    assert health(world).text == "its task is exiting soon after each start: task: non-zero exit (2)"
    world.crash_after.clear()
    world.run_for(125)
    assert health(world).state == "serving"


@pytest.mark.parametrize("leave", [World.drain, partial(World.drain, timeout_seconds=300), World.kill])
@pytest.mark.parametrize(("seconds", "is_looping"), [(0, True), (25, True), (600, False)])
def test_a_replica_that_changes_nodes_keeps_its_crash_loop_unless_it_had_recovered(
    leave: Callable[[World, str], None], seconds: int, is_looping: bool
) -> None:
    world = running(update=UpdateConfig(order=UpdateOrder.START_FIRST))
    world.fail(world.running("web")[0])
    world.run_for(10)
    world.fail(world.running("web")[0])
    world.run_for(1 + seconds)
    node_id = next(task.node_id for task in world.tasks("web") if task.is_live)
    leave(world, node_id)
    verdicts = set()
    world.after_round.append(lambda _: verdicts.add(health(world).state == "crash loop"))
    world.run_for(20)
    assert verdicts == {is_looping}
    world.run_for(120)
    assert verdict(world) == ("serving", "ready", 1, 0)
    assert world.running("web")[0].node_id != node_id


def test_crashes_that_are_minutes_apart_make_a_service_unstable() -> None:
    world = World()
    world.crash_after[IMAGE] = 120
    world.create(a_service_spec())
    world.run_for(4 * 125 + 90)
    assert verdict(world) == ("serving", "unstable", 1, 0)
    assert health(world).is_problem


@pytest.mark.parametrize("condition", [RestartCondition.NONE, RestartCondition.ON_FAILURE])
@pytest.mark.parametrize("is_global", [False, True])
def test_a_service_that_is_not_restarted_after_status_0_has_completed(
    condition: RestartCondition, is_global: bool
) -> None:
    world = running(restart=RestartPolicy(condition), is_global=is_global)
    for task in world.running("web"):
        world.end(task)
    assert verdict(world) == ("completed", "exited", 0, 0)
    world.run_for(3600)
    assert verdict(world) == ("completed", "exited", 0, 0)


def test_a_service_with_a_long_restart_delay_has_completed_between_its_runs() -> None:
    world = running(restart=RestartPolicy(delay_seconds=3600))
    for _ in range(3):
        world.end(world.running("web")[0])
        world.run_for(1800)
        assert verdict(world) == ("completed", "scheduled", 0, 0)
        world.run_for(1805)
        assert verdict(world) == ("serving", "ready", 1, 0)


def test_a_failure_that_is_not_restarted_is_final() -> None:
    world = running(restart=NEVER)
    world.fail(world.running("web")[0])
    world.run_for(1)
    assert verdict(world) == ("down", "given-up", 0, 1)


def test_a_service_without_replicas_is_no_problem_but_a_global_one_without_nodes_is() -> None:
    assert verdict(running(replicas=0)) == ("completed", "scaled-to-zero", 0, 0)
    assert verdict(running(is_global=True, constraints=("node.labels.a==b",))) == ("down", "no-matching-node", 0, 0)


def test_a_task_gets_15_seconds_to_find_a_node_and_5_minutes_to_start() -> None:
    unplaced, unwell = running(constraints=("node.labels.a==b",)), World()
    unwell.unwell.add(IMAGE)
    unwell.create(a_service_spec())
    unwell.run_for(290)
    assert verdict(unplaced) == verdict(unwell) == ("starting", "starting", 0, 1)
    unplaced.run_for(15)
    unwell.run_for(15)
    assert verdict(unplaced) == ("down", "unschedulable", 0, 1)
    assert "no suitable node" in health(unplaced).cause
    assert verdict(unwell) == ("down", "start-overdue", 0, 1)


def test_a_lost_node_degrades_a_replicated_service_but_not_a_global_one() -> None:
    world = running(replicas=3)
    world.create(a_service_spec("agent", is_global=True))
    world.run_for(100)
    world.kill("n1")
    for _ in range(2):
        assert verdict(world) == ("degraded", "node-lost", 2, 1)
        assert verdict(world, "agent") == ("serving", "ready", 2, 0)
        world.round()
    world.run_for(1)
    assert verdict(world) == ("serving", "ready", 3, 0)


def test_a_held_service_is_starting_until_its_dependency_is_given_up() -> None:
    world = running(name="step", restart=NEVER)
    world.create(a_service_spec(depends_on=(Dependency("step", StartCondition.COMPLETED),)))
    world.run_for(600)
    assert verdict(world) == ("starting", "held", 0, 1)
    world.fail(world.running("step")[0])
    world.run_for(1)
    assert verdict(world) == ("down", "blocked", 0, 1)


def test_the_time_that_a_service_was_held_does_not_count_against_its_start() -> None:
    world = running(name="step", restart=NEVER)
    world.create(a_service_spec(depends_on=(Dependency("step", StartCondition.COMPLETED),)))
    world.run_for(600)
    world.end(world.running("step")[0])
    states = set()
    world.after_round.append(lambda _: states.add(health(world).state))
    world.run_for(5)
    assert states == {"starting", "serving"}


def test_an_update_is_no_problem_while_its_tasks_start() -> None:
    world = running(replicas=3)
    world.update(a_service_spec(replicas=3, image="registry.lab:5000/web:2"))
    verdicts = set()
    world.after_round.append(lambda _: verdicts.add(verdict(world)[:2]))
    world.run_for(60)
    assert verdicts == {("starting", "updating"), ("serving", "updating"), ("serving", "ready")}


def test_a_failed_start_first_update_leaves_the_service_serving() -> None:
    update = UpdateConfig(order=UpdateOrder.START_FIRST, failure_action=FailureAction.PAUSE)
    world = running(update=update)
    world.broken.add("registry.lab:5000/web:2")
    world.update(a_service_spec(update=update, image="registry.lab:5000/web:2"))
    world.run_for(100)
    assert verdict(world) == ("serving", "update-paused", 1, 0)


def test_a_task_that_fails_its_readiness_check_does_not_serve() -> None:
    world = running(replicas=2)
    world.run_for(600)
    set_status(world, world.running("web")[0], is_shut=True)
    assert verdict(world) == ("degraded", "not-ready", 1, 1)


def test_a_task_that_stops_being_ready_is_not_explained_by_its_predecessors_exit() -> None:
    world = running()
    world.fail(world.running("web")[0])
    world.run_for(50)
    (task,) = world.running("web")
    reason = ReasonCode.NOT_READY.of(output="no answer")
    set_status(world, task, is_shut=True, reason=reason, message="not ready: no answer")
    assert (health(world).cause, health(world).task_id) == ("not ready: no answer", task.id)


def test_a_task_gets_a_minute_to_open_its_port() -> None:
    world = running(ports=(PortConfig(target_port=8000, published_port=80),))
    set_status(world, world.running("web")[0], listeners=Listeners((80,)))
    assert verdict(world) == ("starting", "port-not-served", 0, 0)
    world.run_for(60)
    assert verdict(world) == ("down", "port-not-served", 0, 0)
    assert health(world).cause == "nothing listens on 8000; the task listens on 80"


def test_a_job_runs_and_then_completes_or_fails() -> None:
    world = running(job=ReplicatedJob(total_completions=4, max_concurrent=2))
    assert verdict(world) == ("serving", "job-running", 2, 0)
    world.run_for(60)
    assert verdict(world) == ("completed", "exited", 0, 0)
    world.broken.add(IMAGE)
    world.create(a_service_spec("retried", job=ReplicatedJob(total_completions=1)))
    world.create(a_service_spec("failed", job=ReplicatedJob(total_completions=1), restart=NEVER))
    world.run_for(60)
    assert verdict(world, "retried")[:2] == ("crash loop", "keeps-exiting")
    assert verdict(world, "failed")[:2] == ("down", "job-failed")


def test_a_scheduled_job_is_judged_by_its_last_run() -> None:
    world = running(job=ReplicatedJob(total_completions=1), schedule=CronSchedule("0 * * * *"), restart=NEVER)
    assert verdict(world) == ("completed", "scheduled", 0, 0)
    world.broken.add(IMAGE)
    world.run_for(3660)
    assert verdict(world) == ("down", "job-failed", 0, 0)
    world.broken.clear()
    world.run_for(3600)
    assert verdict(world) == ("completed", "scheduled", 0, 0)


def test_a_client_comes_to_the_same_result_from_listed_tasks() -> None:
    world = World()
    world.crash_after[IMAGE] = 10
    service = world.create(a_service_spec(replicas=2))
    for _ in range(30):
        world.run_for(4)
        listed = [from_message(to_message(task, types_pb2.Task), Task) for task in reversed(world.tasks("web"))]
        desired = service_counts(world.snapshot, service).desired
        result = assess(world.service("web"), listed, desired=desired, lost_node_ids=(), now=world.clock.now())
        assert result.health == health(world)


def test_a_global_task_is_not_given_up_in_the_moment_after_its_node_returns() -> None:
    world = running(is_global=True)
    world.kill("n1")
    world.run_for(10)
    world.set_state("n1", NodeState.READY)  # after a reboot, and before its first report
    assert verdict(world) == ("starting", "starting", 2, 1)


def test_no_more_replicas_have_completed_than_are_desired() -> None:
    world = running(is_global=True, restart=NEVER)
    for task in world.running("web"):
        world.end(task)
    world.drain("n1", Availability.PAUSE)
    world.run_for(1)
    assert (health(world).state, health(world).completed) == ("completed", 2)


def test_a_paused_node_that_lost_its_global_task_does_not_make_a_new_task_overdue() -> None:
    world = running(is_global=True)
    world.drain("n1", Availability.PAUSE)
    world.kill("n1")
    world.run_for(30)
    world.boot("n1")
    world.run_for(600)
    world.join(a_node("n4"))
    assert verdict(world) == ("starting", "starting", 2, 1)


def test_a_migrated_periodic_service_misses_nothing_before_its_first_run() -> None:
    world, spec = World(nodes=1), a_service_spec("web")
    template = replace(spec.task_template, restart_policy=RestartPolicy(delay_seconds=86400))
    world.create(replace(spec, labels={FIRST_START_LABEL: f"{world.clock.now() + 7200:.0f}"}, task_template=template))
    world.run_for(1800)
    assert verdict(world) == ("completed", "scheduled", 0, 0)


def test_a_slots_first_task_is_judged_like_one_with_an_empty_history() -> None:
    served = replace(a_service(), ports=(PortConfig(target_port=80, published_port=80),))
    periodic = a_service(labels={FIRST_START_LABEL: "1"}, restart=RestartPolicy(delay_seconds=3600))
    states = (TaskState.PENDING, TaskState.ASSIGNED, TaskState.RUNNING)
    cases = product((served, periodic), states, (False, True), (None, Listeners()), ((), ("n1",)), (1, 20, 400))

    for service, state, is_shut, listeners, lost_node_ids, now in cases:
        task = a_task(node="n1", state=state, start_after=10)
        task = replace(task, status=replace(task.status, is_shut=is_shut, listeners=listeners))
        first, later = (
            assess(service, [each], desired=1, lost_node_ids=lost_node_ids, now=now)
            for each in (task, replace(task, earlier=EarlierAttempts()))
        )
        assert first.health == later.health
        assert first.slots == [replace(slot, task=task, live=[task]) for slot in later.slots]
