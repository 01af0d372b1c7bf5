"""A task that must stop first runs until its replacement's node has the images, and stays if they never arrive."""

import random
from collections import Counter
from typing import Any

import pytest
from lib.managers.features import FEATURES
from lib.specs.builders import a_node
from lib.worlds.cluster_volume_world import ClusterVolumeWorld, cluster
from lib.worlds.volume_world import BIND, LOCAL, NFS, START_FIRST, VolumeWorld, exclusive, mounting
from msgspec.structs import replace

from pyswarm.common.rules.tasks.task_waits import pulling_reason
from pyswarm.manager.api.explain.preview import forecast
from pyswarm.manager.core.dispatcher.assignments import assignments_of
from pyswarm.manager.core.dispatcher.image_needs import NodeImageState, image_needs
from pyswarm.manager.core.dispatcher.prefetch import pull_id
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.core.operations.services import pause_or_resume_update, update_service
from pyswarm.manager.core.orchestrator.revalidate import affects_decisions
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.objects import Move, Task, TaskStatus
from pyswarm.proto.model.spec import Dependency, PortConfig, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import Availability, FailureAction, PublishMode, StableSlots, TaskState, UpdateState

NEW = "db:2"
ALL_CPUS = a_node().description.resources.nano_cpus / 1e9


def host_port(number: int = 5432) -> tuple[PortConfig, ...]:
    return (PortConfig(target_port=80, published_port=number, publish_mode=PublishMode.HOST),)


SPECS = {
    "stateless": mounting(),
    "volume": mounting(LOCAL),
    "host path": mounting(BIND),
    "exclusive volume": mounting(exclusive(LOCAL), update=START_FIRST),
    "exclusive share": mounting(exclusive(NFS)),
    "cluster volume": mounting(cluster()),
    "stable slots": replace(mounting(replicas=3), stable_slots=StableSlots.ORDERED),
    "host port": mounting(ports=host_port()),
    "host ports at once": mounting(ports=host_port(), replicas=3, update=UpdateConfig(parallelism=0)),
    "full node": mounting(LOCAL, reserve_cpus=ALL_CPUS),
    "global": mounting(is_global=True, ports=host_port()),
    "start-first's fallback": mounting(on="n2", ports=host_port(), update=START_FIRST),
    "dependency": mounting(depends_on=(Dependency("cache", is_optional=True),)),
}
each_spec = pytest.mark.parametrize("spec", SPECS.values(), ids=SPECS)


def running(*specs: ServiceSpec) -> ClusterVolumeWorld:
    world = ClusterVolumeWorld()
    world.run(*specs)
    world.pull_seconds = {"db:1": 60.0, NEW: 60.0}
    return world


def update(world: VolumeWorld, image: str = NEW, **config: Any) -> None:
    spec = world.service("db").spec
    template = replace(spec.task_template, container_spec=replace(spec.task_template.container_spec, image=image))
    world.update(replace(spec, task_template=template, update_config=replace(spec.update_config, **config)))
    world.run_for(5)


def prefetching(world: ClusterVolumeWorld) -> Task:
    (task,) = (task for task in world.tasks("db") if task.is_prefetching)
    return task


def report_progress(world: ClusterVolumeWorld, megabytes: int) -> None:
    reason = pulling_reason(NEW, megabytes * 10**6, 10**9, peer="")
    world.report_pull(prefetching(world), TaskStatus(TaskState.PREPARING, message=str(reason), reason=reason))


def versions(world: VolumeWorld) -> list[int]:
    return [task.spec_version for task in world.running("db")]


def state(world: ClusterVolumeWorld) -> UpdateState:
    return world.service("db").update_status.state


@each_spec
def test_the_old_task_runs_until_the_node_of_its_replacement_has_the_image(spec: ServiceSpec) -> None:
    world = running(spec)
    before = world.running("db")
    update(world)
    world.elect()
    world.run_for(50)
    assert world.running("db") == before
    world.settle()
    assert versions(world) == [2] * len(before)
    assert state(world) is UpdateState.COMPLETED
    assert all(task.node_id == task.prefetch.node_id for task in world.running("db"))
    assert not world.has_overlapped


@each_spec
def test_neither_a_failed_pull_nor_going_back_touches_the_old_task(spec: ServiceSpec) -> None:
    world = running(spec)
    before = world.running("db")
    world.missing.add(NEW)
    update(world)
    world.settle()
    assert state(world) is UpdateState.PAUSED
    assert "image not found" in world.service("db").update_status.message
    world.run(spec)
    update(world, failure_action=FailureAction.ROLLBACK)
    world.settle()
    assert state(world) is UpdateState.ROLLBACK_COMPLETED
    assert [task for task in world.tasks("db") if task.is_live] == before


@pytest.mark.parametrize("action", [FailureAction.CONTINUE, FailureAction.RETRY])
def test_a_tolerated_failure_is_retried_beside_the_old_task(action: FailureAction) -> None:
    world = running(mounting(LOCAL))
    before = world.running("db")
    world.missing.add(NEW)
    update(world, failure_action=action)
    world.run_for(300)
    assert world.running("db") == before
    world.fail(before[0])
    world.run_for(300)
    assert versions(world) == [1]
    world.missing.clear()
    world.settle()
    assert versions(world) == [2]
    assert not world.has_overlapped


@pytest.mark.parametrize("spec", [*SPECS.values(), mounting(update=START_FIRST)], ids=[*SPECS, "start-first"])
def test_old_tasks_that_crash_after_a_failed_pull_restart_with_their_own_image(spec: ServiceSpec) -> None:
    world = running(spec)
    before = versions(world)
    world.missing.add(NEW)
    update(world)
    world.settle()
    for _ in range(8):  # more than the task history holds
        for task in world.running("db"):
            world.fail(task)
        world.settle()
        assert versions(world) == before


def test_a_task_that_crashes_during_the_pull_is_restarted_and_then_updated() -> None:
    world = running(mounting(exclusive(LOCAL)))
    update(world)
    world.fail(world.running("db")[0])
    world.run_for(20)
    assert versions(world) == [1]
    world.settle()
    assert versions(world) == [2]
    assert state(world) is UpdateState.COMPLETED


def test_a_task_that_has_yet_to_pass_its_health_check_is_kept_too() -> None:
    world = running()
    world.unwell.add("db:1")
    world.run(mounting(LOCAL))
    update(world)
    assert [task.state for task in world.tasks("db") if task.is_live] == [TaskState.STARTING, TaskState.PENDING]
    world.settle()
    assert versions(world) == [2]


def test_only_a_pull_that_stalls_misses_the_deadline() -> None:
    world = running(mounting(LOCAL))
    world.pull_seconds[NEW] = 10_000
    update(world, progress_deadline_seconds=40)
    for megabytes in range(1, 10):
        before = prefetching(world)
        report_progress(world, megabytes)
        assert not affects_decisions(before, prefetching(world))
        world.run_for(30)
    assert "pulling db:2: 9 of 1000 MB on n1, before the old task stops" in world.why()
    assert "remedies=()" in world.why()
    world.report_pull(prefetching(world), TaskStatus(TaskState.PREPARING, err="429"))
    world.run_for(15)
    assert versions(world) == [1]
    assert state(world) is UpdateState.PAUSED
    assert "no progress for 40 s (the progress deadline): 429" in world.why()


def test_a_paused_update_stops_nothing_when_its_pull_ends() -> None:
    world = running(mounting())
    update(world)
    for resume, expected in ((False, [1]), (True, [2])):
        service, now = world.service("db"), world.clock.now()
        world.apply(pause_or_resume_update(world.snapshot, service.id, service.version, resume=resume, now=now).changes)
        world.run_for(1000)
        assert versions(world) == expected


def test_a_slot_that_goes_down_during_a_pull_delays_the_next_stop() -> None:
    world = running(mounting(replicas=3))
    update(world)
    world.run_for(90)
    world.unwell.add(NEW)
    world.fail(world.running("db")[0])
    world.run_for(100)
    assert versions(world) == [1, 1]


def test_a_newer_update_cancels_the_pull() -> None:
    world = running(mounting(LOCAL))
    update(world)
    update(world, "db:3")
    assert [task.spec_version for task in world.tasks("db")] == [1, 3]


def test_services_that_exchange_their_ports_or_nodes_do_not_wait_for_each_other() -> None:
    def pair(*places: tuple[str, int]) -> list[ServiceSpec]:
        return [mounting(name=n, on=on, ports=host_port(port)) for n, (on, port) in zip("ab", places, strict=True)]

    for places in ([("n1", 80), ("n1", 81)], [("n1", 80), ("n2", 80)]):
        world = running(*pair(*places))
        world.run(*pair(*reversed(places)))
        assert [task.spec_version for name in "ab" for task in world.running(name)] == [2, 2]


def test_the_old_task_stays_while_no_node_could_ever_take_the_new_one() -> None:
    world = running(mounting(LOCAL))
    world.drain("n1", Availability.PAUSE)
    update(world)
    world.run_for(100)
    assert versions(world) == [1]
    assert "is paused" in world.wait_reason("db")
    world.drain("n1", Availability.ACTIVE)
    world.settle()
    assert versions(world) == [2]


def test_a_volume_is_converted_only_after_the_pull() -> None:
    world = running(mounting(LOCAL))
    world.update(mounting(cluster(), image=NEW))
    world.run_for(50)
    assert versions(world) == [1]
    world.settle()
    assert versions(world) == [2]


@pytest.mark.parametrize("parallelism", [0, 1, 2])
def test_an_update_still_spreads_tasks_over_nodes_that_were_empty(parallelism: int) -> None:
    world = running(mounting(replicas=6, on="n1"))
    world.run(mounting(replicas=6, image=NEW, update=UpdateConfig(parallelism=parallelism)))
    assert Counter(world.nodes_of("db")) == {"n1": 2, "n2": 2, "n3": 2}


def draining(spec: ServiceSpec) -> ClusterVolumeWorld:
    world = running(spec)
    world.drain("n1", timeout_seconds=300)
    world.run_for(30)
    assert world.nodes_of("db") == ["n1"]
    assert prefetching(world).prefetch.node_id == "n2"
    return world


def test_a_drain_spreads_the_services_that_pull_at_the_same_time() -> None:
    world = running(*[mounting(name=name, on="n1") for name in "abcd"])
    world.run(*[mounting(name=name) for name in "abcd"])
    world.drain("n1", timeout_seconds=300)
    world.run_for(70)
    assert Counter(node for name in "abcd" for node in world.nodes_of(name)) == {"n2": 2, "n3": 2}


@pytest.mark.parametrize("obstacle", ["lost", "shrunk"])
def test_another_node_pulls_if_the_chosen_one_can_no_longer_take_the_task(obstacle: str) -> None:
    world = draining(mounting(exclusive(NFS), reserve_cpus=1))
    report_progress(world, 1)
    if obstacle == "lost":
        world.kill("n2")
    else:
        node, smaller = world.snapshot.node("n2"), a_node(cpus=0.5).description.resources
        world.apply([Update(replace(node, description=replace(node.description, resources=smaller)))])
    world.run_for(50)
    assert world.nodes_of("db") == ["n1"]
    world.run_for(50)
    assert world.nodes_of("db") == ["n3"]
    assert not world.has_overlapped


def test_a_drain_that_is_lifted_leaves_no_trace() -> None:
    world = draining(mounting())
    world.drain("n1", Availability.ACTIVE)
    world.settle()
    assert [(task.node_id, task.state) for task in world.tasks("db")] == [("n1", TaskState.RUNNING)]


def test_a_failover_does_not_wait_for_a_prefetch() -> None:
    world = draining(mounting())
    world.kill("n1")
    world.run_for(0.5)
    assert world.nodes_of("db") == ["n2"]


def test_a_rebalance_waits_beyond_its_timeout_for_a_pull_that_advances() -> None:
    world = running(mounting())
    world.pull_seconds["db:1"] = 1000
    world.apply([Update(replace(world.running("db")[0], move=Move("to spread", world.clock.now())))])
    world.drain("n1", Availability.PAUSE)
    for megabytes in range(9):
        world.run_for(100)
        report_progress(world, megabytes)
    world.settle()
    assert world.nodes_of("db") == ["n2"]


@pytest.mark.parametrize("case", ["image is there", "old agents"])
def test_the_first_pass_stops_the_old_task_if_a_prefetch_is_needless_or_impossible(case: str) -> None:
    image = "db:1@sha256:" + "0" * 64 if case == "image is there" else "db:1"
    world = VolumeWorld(nodes=1, old_agents=("n1",) if case == "old agents" else ())
    world.run(mounting(image=image, reserve_cpus=2))
    world.update(mounting(image=image, reserve_cpus=1))
    world.round()
    assert [(task.is_wanted, task.prefetch) for task in world.tasks("db")] == [(False, None), (True, None)]


def test_an_old_agent_among_new_ones_is_not_asked_to_pull() -> None:
    world = VolumeWorld(old_agents=("n1",))
    world.run(mounting(LOCAL))
    world.pull_seconds[NEW] = 60
    update(world)
    assert versions(world) == [2]


def test_only_the_chosen_node_gets_the_pull_and_may_report_on_it() -> None:
    world = draining(mounting())
    task, done = prefetching(world), TaskStatus(TaskState.COMPLETE)
    assignments = assignments_of(world.snapshot, "n2")
    assert not assignments.tasks
    assert list(assignments.needs) == [("prefetch", pull_id(task))]
    assert [need.presence for need in image_needs(world.snapshot, "n2", ()).values()] == [NodeImageState.NEEDED]
    wrong = [Report("n3", pull_id(task), done), Report("n2", task.id, done), Report("n2", f"{task.id}@1.0", done)]
    assert not fold(world.snapshot, wrong, now=0).changes
    world.settle()
    assert not fold(world.snapshot, [Report("n2", pull_id(task), done)], now=0).changes


@each_spec
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(1, 40))])
def test_whatever_happens_during_pulls_the_last_update_completes(spec: ServiceSpec, seed: int) -> None:
    world, rng = running(spec), random.Random(seed)
    replicas = len(world.running("db"))
    world.missing.add("db:0")
    world.pull_seconds = {f"db:{number}": 20.0 for number in range(5)}
    for _ in range(12):
        match rng.choice(["update", "update", "crash", "availability", "elect"]):
            case "update":
                update(world, f"db:{rng.randrange(4)}", failure_action=rng.choice(list(FailureAction)[1:]))
            case "crash" if tasks := world.running("db"):
                world.fail(rng.choice(tasks))
            case "availability":
                world.drain(f"n{rng.randint(1, 3)}", rng.choice(list(Availability)[1:]), timeout_seconds=60)
            case "elect":
                world.elect()
        world.run_for(rng.choice([0.05, 0.1, 10, 30]))
    for node in world.snapshot.nodes():
        world.drain(node.id, Availability.ACTIVE)
    update(world, "db:4")
    world.settle()
    assert versions(world) == [world.service("db").spec_version] * replicas
    assert not world.snapshot.keys_of(Task, "prefetch")
    assert not world.has_overlapped


def test_a_preview_sees_past_the_pull() -> None:
    world = running(mounting(LOCAL))
    service = world.service("db")
    plan = update_service(world.snapshot, service.id, service.version, mounting(LOCAL, image=NEW), hooks=FEATURES)
    (result,) = forecast(world.snapshot, plan.changes, [service.id], now=world.clock.now())
    assert (result.kept, result.stopped, len(result.starts)) == (0, 1, 1)
