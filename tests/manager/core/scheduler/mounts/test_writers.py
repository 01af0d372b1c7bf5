"""Two tasks write one volume only when the user asked for it, and never when a mount is exclusive."""

from collections.abc import Callable
from functools import partial

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.complexity.growth import growth
from lib.harness.examples import examples
from lib.managers.features import update_service
from lib.specs.builders import a_node, a_revision, a_service, a_task
from lib.worlds.node_conditions import GrayWorld
from lib.worlds.volume_world import BIND, LOCAL, NFS, PLUGIN, START_FIRST, VolumeWorld, exclusive, mounting, read_only
from msgspec.structs import replace

from pyswarm.common.rules.storage.mount_claims import EXCLUSIVE_MOUNTS
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.conditions import DAEMON_UNRESPONSIVE
from pyswarm.proto.model.spec import CronSchedule, Mount, MoveConfig, ReplicatedJob
from pyswarm.proto.model.states import Availability, Concurrency, TaskState, UpdateOrder, UpdateState, VolumePolicy

every_storage = pytest.mark.parametrize("mount", [LOCAL, BIND, NFS, PLUGIN], ids=["local", "bind", "nfs", "plugin"])


@every_storage
def test_an_explicit_start_first_update_still_overlaps(mount: Mount):
    world = VolumeWorld(1)
    world.run(mounting(mount, update=START_FIRST))
    world.run(mounting(mount, update=START_FIRST, image="db:2"))
    assert world.has_overlapped


@pytest.mark.long
@every_storage
@pytest.mark.parametrize(("before", "after"), [(True, True), (False, True), (True, False)])
def test_start_first_update_and_rollback_of_an_exclusive_mount_stop_first(mount: Mount, before: bool, after: bool):
    world = VolumeWorld()
    old = replace(mounting(replace(mount, exclusive=before), update=START_FIRST), rollback_config=START_FIRST)
    world.run(old)
    world.run(
        replace(
            mounting(replace(mount, exclusive=after), update=START_FIRST, image="db:2"), rollback_config=START_FIRST
        )
    )
    service = world.service("db")
    assert service.update_status.state is UpdateState.COMPLETED
    world.apply(update_service(world.snapshot, service.id, service.version, old, rollback=True).changes)
    world.settle()
    assert world.service("db").update_status.state is UpdateState.ROLLBACK_COMPLETED
    assert (len(world.running("db")), world.has_overlapped) == (1, False)


@pytest.mark.parametrize(
    ("mount", "order", "overlaps"),
    [
        (NFS, UpdateOrder.UNSET, False),
        (NFS, UpdateOrder.START_FIRST, True),
        (exclusive(NFS), UpdateOrder.START_FIRST, False),
    ],
)
def test_a_drain_overlaps_only_if_the_move_order_allows_it(mount: Mount, order: UpdateOrder, overlaps: bool):
    world = VolumeWorld()
    world.run(mounting(mount, update=START_FIRST, move=MoveConfig(order=order)))
    (first,) = world.nodes_of("db")
    world.drain(first, timeout_seconds=300)
    world.settle()
    assert ([node != first for node in world.nodes_of("db")], world.has_overlapped) == ([True], overlaps)


def test_a_drain_stops_each_replica_with_its_own_network_volume_first():
    world = VolumeWorld()
    world.run(mounting(replace(NFS, source="pg-{{.Task.Slot}}"), replicas=3))
    world.drain("n1", timeout_seconds=300)
    world.settle()
    assert (len(world.running("db")), "n1" in world.nodes_of("db"), world.has_overlapped) == (3, False, False)


@every_storage
def test_a_replacement_waits_however_long_the_old_writer_takes_to_stop(mount: Mount):
    world = VolumeWorld(1)
    world.run(mounting(mount))
    world.hung.add(world.running("db")[0].id)
    world.run(mounting(mount, image="db:2"))
    assert not world.has_overlapped
    world.hung.clear()
    world.settle()
    assert [task.spec_version for task in world.running("db")] == [2]


@every_storage
@pytest.mark.parametrize("name", ["db", "renamed"])
def test_a_service_that_is_created_again_waits_for_the_removed_one(mount: Mount, name: str):
    world = VolumeWorld(1)
    world.run(mounting(mount))
    world.remove("db")
    world.create(mounting(mount, name=name))
    world.rounds(2)
    assert world.wait_reason(name).endswith("a task of service db on node n1 is still stopping")
    world.settle()
    assert (world.nodes_of(name), world.has_overlapped) == (["n1"], False)


@every_storage
def test_scaling_down_and_up_does_not_overlap(mount: Mount):
    world = VolumeWorld(1)
    world.run(mounting(mount))
    world.scale("db", 0)
    world.rounds(1)
    world.scale("db", 1)
    world.settle()
    assert (world.nodes_of("db"), world.has_overlapped) == (["n1"], False)


def test_one_task_that_does_not_stop_holds_no_other_replicas_back():
    world = VolumeWorld()
    world.run(mounting(BIND, name="old"))
    world.hung.add(world.running("old")[0].id)
    world.remove("old")
    world.run(mounting(BIND, replicas=3))
    assert {"n2", "n3"} <= set(world.nodes_of("db"))


def test_scaling_down_during_a_start_first_update_keeps_a_task_running():
    world = VolumeWorld(1)
    world.run(mounting(BIND, replicas=2, update=START_FIRST))
    world.after_round.append(lambda w: None if any(t.is_wanted for t in w.running("db")) else pytest.fail("an outage"))
    world.run(mounting(BIND, update=START_FIRST, image="db:2"))
    assert [task.spec_version for task in world.running("db")] == [2]


@every_storage
def test_a_job_that_is_run_again_waits_for_its_last_run(mount: Mount):
    world = VolumeWorld(1)
    world.create(mounting(mount, job=ReplicatedJob()))
    world.rounds(3)
    assert world.running("db")
    world.run(mounting(mount, job=ReplicatedJob(), image="db:2"))
    assert (world.completed_on("db"), world.has_overlapped) == (["n1"], False)


@pytest.mark.parametrize("mount", [LOCAL, BIND], ids=["local", "bind"])
def test_a_node_that_comes_back_stops_its_old_task_before_the_new_one_starts(mount: Mount):
    world = VolumeWorld(1)
    world.run(replace(mounting(mount), volume_policy=VolumePolicy.EMPTY))
    world.kill("n1")
    world.rounds(10)
    world.reconnect("n1")
    world.settle()
    assert (world.nodes_of("db"), world.has_overlapped) == (["n1"], False)


@pytest.mark.long
@pytest.mark.parametrize("mount", [BIND, NFS, PLUGIN], ids=["bind", "nfs", "plugin"])
@pytest.mark.parametrize("end", [VolumeWorld.reconnect, VolumeWorld.remove_node])
def test_exclusive_shared_storage_waits_until_a_lost_node_is_back_or_removed(
    mount: Mount, end: Callable[[VolumeWorld, str], None]
):
    world = VolumeWorld()
    world.run(mounting(exclusive(mount)))
    (first,) = world.nodes_of("db")
    world.kill(first)
    world.rounds(20)
    world.elect()
    world.rounds(20)
    assert f"may still write it on node {first}, which is down" in world.wait_reason("db")
    end(world, first)
    world.settle()
    assert (len(world.running("db")), world.has_overlapped) == (1, False)


@pytest.mark.parametrize("mount", [BIND, NFS], ids=["bind", "nfs"])
def test_a_task_that_an_unresponsive_node_never_started_blocks_nothing(mount: Mount):
    world = GrayWorld()
    world.dead.add("n1")
    world.create(mounting(mount))
    world.run_for(1)
    assert [task.node_id for task in world.tasks("db")] == ["n1"]
    world.set_conditions("n1", DAEMON_UNRESPONSIVE)
    world.run_for(60)
    assert world.nodes_running("db") == ["n2"]


@pytest.mark.parametrize(
    ("mount", "running"), [(LOCAL, 2), (BIND, 2), (NFS, 1), (replace(LOCAL, source="pg-{{.Task.Slot}}"), 3)]
)
def test_replicas_of_an_exclusive_mount_run_only_where_they_write_alone(mount: Mount, running: int):
    world = VolumeWorld(2)
    world.run(mounting(exclusive(mount), replicas=3))
    assert (len(world.running("db")), world.has_overlapped) == (running, False)


def test_a_global_service_writes_an_exclusive_network_volume_on_one_node_at_a_time():
    world = VolumeWorld()
    world.run(mounting(exclusive(NFS), is_global=True))
    (first,) = world.nodes_of("db")
    world.drain(first)
    world.settle()
    assert ([node != first for node in world.nodes_of("db")], world.has_overlapped) == ([True], False)


@pytest.mark.long
@every_storage
def test_another_writer_waits_and_does_not_take_the_volume_during_a_restart_or_update(mount: Mount):
    world = VolumeWorld(1)
    world.create(mounting(mount, name="another", replicas=0))
    world.run(mounting(exclusive(mount)))
    world.run(mounting(mount, name="another"), mounting(read_only(mount), name="reader"))
    assert "exclusive" in world.wait_reason("another")
    world.fail(world.running("db")[0])
    world.settle()
    world.run(mounting(exclusive(mount), image="db:2"))
    assert [len(world.running(name)) for name in ("db", "another", "reader")] == [1, 0, 1]
    world.scale("db", 0)
    world.settle()
    assert (world.nodes_of("another"), world.has_overlapped) == (["n1"], False)


def test_two_names_for_one_export_are_one_volume_and_separate_subpaths_are_not():
    world = VolumeWorld()
    world.run(mounting(exclusive(replace(NFS, subpath="a"))))
    world.run(mounting(replace(NFS, source="alias"), name="whole"), mounting(replace(NFS, subpath="ab"), name="part"))
    assert [len(world.running(name)) for name in ("whole", "part")] == [0, 1]


@every_storage
def test_concurrent_tasks_of_a_job_take_turns_on_an_exclusive_mount(mount: Mount):
    world = VolumeWorld(1)
    world.run(mounting(exclusive(mount), job=ReplicatedJob(max_concurrent=0, total_completions=4)))
    assert (len(world.completed_on("db")), world.has_overlapped) == (4, False)


@pytest.mark.long
@every_storage
def test_overlapping_cron_runs_take_turns_on_an_exclusive_mount(mount: Mount, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("lib.worlds.world.WORK_SECONDS", 100.0)
    world = VolumeWorld()
    every_minute = CronSchedule("* * * * *", concurrency=Concurrency.ALLOW)
    world.create(replace(mounting(exclusive(mount), job=ReplicatedJob()), schedule=every_minute))
    world.rounds(60)
    assert len(world.completed_on("db")) >= 2
    assert not world.has_overlapped


ACTIONS = st.tuples(
    st.sampled_from(["update", "scale", "recreate", "crash", "cut", "heal", "drain", "activate", "elect"]),
    st.sampled_from(["db", "other"]),
    st.integers(0, 2),
    st.integers(0, 8),
)


@pytest.mark.long
@settings(max_examples=examples(40))
@given(st.sampled_from([LOCAL, BIND, NFS]), st.lists(ACTIONS, max_size=12))
def test_an_exclusive_mount_never_has_two_writers_and_gets_one_in_the_end(
    mount: Mount, actions: list[tuple[str, str, int, int]]
):
    world = VolumeWorld()
    spec = partial(mounting, exclusive(mount), update=START_FIRST, move=MoveConfig(order=UpdateOrder.START_FIRST))
    world.run(spec(name="db"), spec(name="other"))
    for step, (action, name, number, rounds) in enumerate(actions):
        node = f"n{number + 1}"
        match action:
            case "update":
                world.update(spec(name=name, image=f"db:{step + 2}"))
            case "scale":
                world.scale(name, number)
            case "recreate":
                world.remove(name)
                world.create(spec(name=name))
            case "crash":
                for task in world.running(name)[:1]:
                    world.fail(task)
            case "cut":
                world.kill(node)
            case "heal":
                world.reconnect(node)
            case "drain" | "activate":
                world.drain(node, Availability.DRAIN if action == "drain" else Availability.ACTIVE, timeout_seconds=60)
            case "elect":
                world.elect()
        world.rounds(rounds)
    for node in ("n1", "n2", "n3"):
        world.reconnect(node)
        world.drain(node, Availability.ACTIVE)
    world.scale("db", 1)
    world.settle()
    assert not world.has_overlapped
    assert world.running("db") or world.running("other")


@pytest.mark.long
@pytest.mark.parametrize("shape", ["replicas", "services", "followers"])
def test_placing_tasks_with_mounts_is_linear(shape: str):
    def prepare(size: int) -> Callable[[], object]:
        nodes = [a_node(f"n{n}") for n in range(size if shape == "replicas" else 3)]
        nodes = [replace(node, description=replace(node.description, features=(EXCLUSIVE_MOUNTS,))) for node in nodes]
        if shape == "replicas":
            services = [a_service("db", spec=mounting(exclusive(LOCAL), replicas=size))]
        else:
            mounts = [LOCAL if shape == "followers" else exclusive(replace(LOCAL, source=f"v{n}")) for n in range(size)]
            services = [a_service(f"s{n}", spec=mounting(mount, name=f"s{n}")) for n, mount in enumerate(mounts)]
        tasks = [
            a_task(f"{service.id}-{slot}", service=service, slot=slot + 1, state=TaskState.PENDING)
            for service in services
            for slot in range(size // len(services))
        ]
        snapshot = Snapshot.of(*nodes, *services, *map(a_revision, services), *tasks, version=1)
        return partial(schedule, snapshot, tasks, now=1.0)

    assert growth(prepare, sizes=(30, 90, 270)) < 1.15
