"""Programs that are no servers: an import runs once, a bot runs alone, and a worker may recycle itself."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.rules.tasks.health import assess
from pyswarm.common.specs.inferred_settings import ORDER_LABEL, RESTART_LABEL, with_inferred
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.core.operations.renewals import recreated
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.health import HealthReason, HealthState
from pyswarm.proto.model.objects import PROJECT_LABEL, ContainerStatus, Listeners, TaskStatus
from pyswarm.proto.model.spec import ReplicatedJob, RestartPolicy, UpdateConfig
from pyswarm.proto.model.states import JobState, RestartCondition, TaskState, UpdateOrder, UpdateState

ON_FAILURE = RestartPolicy(RestartCondition.ON_FAILURE)
START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST)
LISTENING = Listeners((8000,))


def app(policy=ON_FAILURE, **options):
    spec = a_service_spec("app", **(options or {"replicas": 1}))
    return replace(spec, task_template=replace(spec.task_template, restart_policy=policy))


def running(spec):
    world = World(nodes=2)
    world.create(spec)
    world.run_for(1)
    return world


def report(world, **status):
    (task,) = world.running("app")
    world.apply([Update(replace(task, status=replace(task.status, **status)))])


def exit_with_1(world, err="task: non-zero exit (1)"):
    container = ContainerStatus(exit_code=1)
    report(world, state=TaskState.FAILED, err=err, container_status=container, timestamp=world.clock.now())
    world.run_for(120)


def health(world):
    service, tasks = world.service("app"), world.tasks("app")
    return assess(service, tasks, desired=1, lost_node_ids=world.dead, now=world.clock.now()).health


# -- without a restart setting


def test_an_import_that_fails_after_an_hour_is_not_run_again():
    world = running(with_inferred(app(), RESTART_LABEL))
    world.run_for(3600)
    exit_with_1(world)
    assert len(world.tasks("app")) == 1
    assert health(world).reason == HealthReason.GIVEN_UP
    assert "`restart:`" in health(world).cause


def test_a_job_that_fails_is_not_run_again():
    world = running(with_inferred(app(RestartPolicy(), job=ReplicatedJob()), RESTART_LABEL))
    exit_with_1(world)
    assert len(world.tasks("app")) == 1
    assert world.service("app").job_status.state is JobState.FAILED


def test_a_server_is_restarted_also_if_a_later_task_fails_before_it_listens():
    world = running(with_inferred(app(), RESTART_LABEL))
    report(world, has_served=True)
    for _ in range(3):
        exit_with_1(world)
    assert len(world.running("app")) == 1


def test_a_written_restart_setting_holds_for_any_program():
    world = running(app())
    exit_with_1(world)
    assert len(world.running("app")) == 1


@pytest.mark.parametrize("loss", ["silence", "reboot"])
def test_a_program_that_is_lost_with_its_node_is_replaced(loss):
    world = running(with_inferred(app(), RESTART_LABEL))
    if loss == "silence":
        world.kill(world.running("app")[0].node_id)
        world.run_for(1)
    else:
        (task,), container = world.running("app"), ContainerStatus(exit_code=1)
        status = TaskStatus(
            TaskState.FAILED, err="the machine went down while it was running", container_status=container
        )
        world.apply(fold(world.snapshot, [Report(task.node_id, task.id, status)], now=world.clock.now()).changes)
        world.run_for(120)
    assert len(world.running("app")) == 1


@pytest.mark.parametrize("spec", [app(), app(job=ReplicatedJob())], ids=["step", "job"])
def test_what_has_completed_does_not_run_again_when_it_gets_the_new_default(spec):
    world = running(spec)
    world.end(world.running("app")[0])
    world.run_for(60)
    world.update(with_inferred(spec, RESTART_LABEL))
    world.run_for(60)
    assert len(world.tasks("app")) == 1


@pytest.mark.parametrize(("listeners", "deferred"), [(None, ("restart-servers-only",)), (LISTENING, ())])
def test_an_upgrade_leaves_the_restart_default_to_the_next_deploy(listeners, deferred):
    world = running(replace(app(), labels={PROJECT_LABEL: "shop"}))
    report(world, listeners=listeners)
    world.migrate()
    assert world.service("app").deferred_defaults == (*deferred, "metadata-blocked")

    exit_with_1(world)
    assert len(world.running("app")) == 1


# -- without an update order


def update(world):
    world.update(recreated(world.service("app").spec))


def drain(world):
    world.drain(world.running("app")[0].node_id, timeout_seconds=60)


@pytest.mark.parametrize("event", [update, drain])
@pytest.mark.parametrize(
    ("is_order_written", "listeners", "copies"),
    [(False, None, 1), (False, Listeners(loopback_ports=(9229,)), 1), (False, LISTENING, 2), (True, None, 2)],
)
def test_an_only_replica_overlaps_only_if_it_listens_or_its_order_says_so(event, is_order_written, listeners, copies):
    spec = replace(app(), update_config=START_FIRST)
    world = running(spec if is_order_written else with_inferred(spec, ORDER_LABEL))
    report(world, listeners=listeners)
    (old,) = world.running("app")
    counts = []
    world.after_round.append(lambda _: counts.append(len(world.running("app"))))

    event(world)
    world.run_for(120)
    assert max(counts) == copies
    (new,) = world.running("app")
    assert new.id != old.id


# -- a worker that exits on purpose


def recycle(world, *, after_seconds, times):
    """Return how long the slot was empty after the last exit."""
    for _ in range(times):
        world.run_for(after_seconds)
        world.end(world.running("app")[0])
        ended_at = world.clock.now()
        while not world.running("app"):
            world.round()
    return world.clock.now() - ended_at


def test_a_worker_that_recycles_itself_is_healthy_and_restarted_at_once():
    world = running(app(RestartPolicy()))
    assert recycle(world, after_seconds=15, times=6) < 1
    assert (health(world).state, health(world).reason) == (HealthState.SERVING, HealthReason.READY)


def test_a_written_delay_spaces_a_workers_runs_and_does_not_grow():
    world = running(app(RestartPolicy(delay_seconds=20)))
    assert 20 <= recycle(world, after_seconds=15, times=4) < 21


def test_a_program_that_exits_with_0_at_once_is_in_a_crash_loop():
    world = running(app(RestartPolicy()))
    assert recycle(world, after_seconds=1, times=4) >= 40
    assert health(world).state == HealthState.CRASH_LOOP


def test_an_update_completes_although_no_task_of_the_worker_outlives_the_monitor_period():
    world = running(replace(app(RestartPolicy()), update_config=UpdateConfig(monitor_seconds=40)))
    update(world)
    recycle(world, after_seconds=15, times=4)
    assert world.service("app").update_status.state is UpdateState.COMPLETED
