"""The members of a clustered program are spread, and the cluster stops only one of them at a time."""

import pytest
from lib.managers.features import FEATURES
from lib.worlds.cluster_volume_world import ClusterVolumeWorld, cluster
from lib.worlds.reboot_world import RebootWorld
from lib.worlds.volume_world import BIND, LOCAL, OperationWorld, VolumeWorld, mounting, read_only
from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_health import is_ready
from pyswarm.common.rules.tasks.task_waits import down_member, update_wait_reason
from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.api.explain.preview import forecast
from pyswarm.manager.core.leader.dirty import DirtySet
from pyswarm.manager.core.operations.services import stop_or_start_service, update_service
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, UpdateStatus
from pyswarm.proto.model.reboots import RebootState
from pyswarm.proto.model.spec import Dependency, UpdateConfig
from pyswarm.proto.model.states import Availability, FailureAction, NodeState, RestartCondition, TaskState, UpdateState

NAMES = ("shop_a", "shop_b", "shop_c")


def member(name, *mounts, image="etcd:1", update_config=None, **options):
    mounts = mounts or (replace(LOCAL, source=f"{name}_data", single_node=True),)
    spec = mounting(*mounts, name=name, image=image, **options)
    labels = {STACK_LABEL: "shop", PROJECT_LABEL: "shop"}
    return replace(spec, labels=labels, update_config=update_config or spec.update_config)


def services(image="etcd:1", **options):
    return [member(name, image=image, **options) for name in NAMES]


def replicas(image="etcd:1", **options):
    return [member("shop_a", replace(LOCAL, source="shop_data{{.Task.Slot}}"), image=image, replicas=3, **options)]


def cluster_members():
    return [member(name, cluster(f"{name}_data")) for name in NAMES]


def started(specs, world=None):
    world = world or VolumeWorld()
    for node in list(world.snapshot.nodes()):
        description = replace(node.description, features=(*node.description.features, "single-node-volumes"))
        world.apply([Update(replace(node, description=description))])
    for spec in reversed(specs):  # so that the ids are not in the order of the names
        world.create(spec)
    world.settle()
    world.run_for(100)
    return world


def deploy(world, specs):
    """Update the services in one write, as a deploy does."""
    changes = []
    for spec in specs:
        service = world.service(spec.name)
        changes += update_service(world.snapshot, service.id, service.version, spec, hooks=FEATURES).changes
    world.apply(changes)


def ready(world):
    tasks = (task for task in world.snapshot.tasks() if is_ready(task) and task.node_id not in world.dead)
    return [task for task in tasks if world.snapshot.service(task.service_id).spec.name in NAMES]


def images(world):
    return sorted(world.snapshot.revision_of(task).task_template.container_spec.image for task in ready(world))


def keep_quorum(world):
    """From now on, two members must always have run for their monitor period."""

    def check(world):
        assert sum(task.status.running_at + 5 <= world.clock.now() for task in ready(world)) >= 2

    world.after_round.append(check)


def wait_reason(world, name):
    return update_wait_reason(world.service(name), world.tasks(name))


def why(world, name):
    return "\n".join(explain_service(world.snapshot, world.service(name), (), world.clock.now()).facts)


def node_of(world, name):
    return world.nodes_of(name)[0]


class QuorumWorld(VolumeWorld):
    """A task passes its health check only while two tasks of its image have started."""

    def _agent_step(self, task):
        if task.desired_state is not TaskState.RUNNING or task.state not in (TaskState.READY, TaskState.STARTING):
            return super()._agent_step(task)
        if task.state is TaskState.READY:
            return self._report(task, TaskState.STARTING)
        peers = [t for t in self.snapshot.tasks() if t.is_live and t.state >= TaskState.STARTING]
        return sum(self._image(peer) == self._image(task) for peer in peers) >= 2 and super()._agent_step(task)


# -- spreading


@pytest.mark.parametrize(
    ("world_type", "specs"),
    [(VolumeWorld, services()), (ClusterVolumeWorld, cluster_members())],
    ids=["local", "cluster"],
)
def test_members_of_one_deploy_are_spread_over_unevenly_loaded_nodes(world_type, specs):
    world = world_type()
    world.run(mounting(name="busy1", on="n1", replicas=5), mounting(name="busy2", on="n2", replicas=9))
    started(specs, world)
    assert sorted(task.node_id for task in ready(world)) == ["n1", "n2", "n3"]


def test_members_share_a_node_rather_than_stay_pending():
    world = started(services(), VolumeWorld(nodes=2))
    assert len(ready(world)) == 3
    assert {task.node_id for task in ready(world)} == {"n1", "n2"}


# -- updates


@pytest.mark.parametrize("layout", [services, replicas])
def test_an_update_keeps_the_quorum(layout):
    world = started(layout())
    keep_quorum(world)
    deploy(world, layout("etcd:2"))
    world.settle()
    assert images(world) == ["etcd:2"] * 3


def test_members_are_updated_in_the_order_of_their_names_and_waiting_misses_no_deadline():
    config = UpdateConfig(monitor_seconds=100, progress_deadline_seconds=30)
    world = started(services(update_config=config))
    deploy(world, services("etcd:2", update_config=config))
    world.settle()
    first, second, third = (world.running(name)[0].status.running_at for name in NAMES)
    assert first + 100 <= second <= third - 100
    assert {world.service(name).update_status.state for name in NAMES} == {UpdateState.COMPLETED}


def test_a_member_that_goes_down_during_the_pull_holds_back_the_stop():
    world = started(services())
    world.pull_seconds["etcd:2"] = 20
    deploy(world, services("etcd:2"))
    world.run_for(10)
    world.kill(node_of(world, "shop_c"))
    world.run_for(100)
    assert images(world) == ["etcd:1"] * 2
    assert "member shop_c is down" in wait_reason(world, "shop_a")


def test_a_blocked_update_names_a_member_only_while_that_needs_a_repair():
    world = started(services())
    lost = node_of(world, "shop_c")
    world.kill(lost)
    deploy(world, services("etcd:2")[:2])
    world.settle()
    assert down_member(world.service("shop_a")) == "shop_c"

    world.boot(lost)
    world.run_for(2)
    assert "member shop_c" in wait_reason(world, "shop_a")
    assert down_member(world.service("shop_a")) == ""


def test_an_update_waits_for_a_member_that_is_down_and_continues_when_it_is_back():
    world = started(services())
    lost = node_of(world, "shop_c")
    world.kill(lost)
    keep_quorum(world)
    deploy(world, services("etcd:2")[:2])
    world.settle()
    assert images(world) == ["etcd:1"] * 2
    assert "member shop_c is down" in wait_reason(world, "shop_a")
    assert "--update-parallelism 0 shop_a" in why(world, "shop_a")

    world.boot(lost)
    world.settle()
    assert images(world) == ["etcd:1", "etcd:2", "etcd:2"]


@pytest.mark.parametrize("force", [{"member_group": "none"}, {"update_config": UpdateConfig(parallelism=0)}])
def test_a_waiting_update_can_be_forced(force):
    world = started(services())
    world.apply(stop_or_start_service(world.snapshot, world.service("shop_c").id, is_stopped=True).changes)
    world.run(member("shop_a", image="etcd:2"))
    assert "member shop_c is stopped" in wait_reason(world, "shop_a")

    world.run(replace(member("shop_a", image="etcd:2"), **force))
    assert images(world) == ["etcd:1", "etcd:2"]


@pytest.mark.parametrize("fault", ["broken", "missing", "unwell"])
@pytest.mark.parametrize(
    ("action", "state"),
    [(FailureAction.PAUSE, UpdateState.PAUSED), (FailureAction.ROLLBACK, UpdateState.ROLLBACK_COMPLETED)],
)
def test_a_failed_update_reaches_no_other_member(fault, action, state):
    config = UpdateConfig(failure_action=action, progress_deadline_seconds=30)
    world = started(services(update_config=config))
    keep_quorum(world)
    getattr(world, fault).add("etcd:2")
    deploy(world, services("etcd:2", update_config=config))
    world.run_for(100)
    assert [len(world.tasks(name)) for name in NAMES[1:]] == [1, 1]
    assert [world.service(name).update_status.state for name in NAMES] == [state] * 3


def test_members_that_were_paused_together_can_be_resumed_one_by_one():
    world = started(services())
    keep_quorum(world)
    world.missing.add("etcd:2")
    deploy(world, services("etcd:2"))
    world.run_for(30)

    world.missing.clear()
    for name in NAMES:
        service = world.service(name)
        world.apply([Update(replace(service, update_status=UpdateStatus(UpdateState.UPDATING, world.clock.now())))])
        world.settle()
    assert images(world) == ["etcd:2"] * 3


def test_the_undo_of_a_failed_deploy_keeps_the_quorum():
    world = started(services())
    keep_quorum(world)
    world.broken.add("etcd:bad")
    deploy(world, [*services("etcd:2")[:2], member("shop_c", image="etcd:bad")])
    world.run_for(60)
    assert images(world) == ["etcd:2"] * 2

    deploy(world, services())
    world.settle()
    assert images(world) == ["etcd:1"] * 3


@pytest.mark.parametrize("layout", [services, replicas])
def test_members_that_need_a_quorum_to_be_ready_are_repaired_together(layout):
    world = QuorumWorld()
    world.unwell.add("etcd:1")
    started(layout(), world)
    deploy(world, layout("etcd:2"))
    world.run_for(3)
    assert images(world) == ["etcd:2"] * 3


def test_a_completed_step_with_the_same_image_is_not_down():
    world = started(services())
    spec = member("shop_init")
    policy = replace(spec.task_template.restart_policy, condition=RestartCondition.NONE)
    world.run(replace(spec, task_template=replace(spec.task_template, restart_policy=policy)))
    world.end(world.running("shop_init")[0])
    deploy(world, services("etcd:2"))
    world.settle()
    assert images(world) == ["etcd:2"] * 3


@pytest.mark.parametrize(("awaited", "is_member"), [(NAMES, False), (NAMES[:2], True)])
def test_a_setup_step_that_waits_for_all_members_does_not_block_them(awaited, is_member):
    world = started(services())
    world.create(replace(member("shop_init"), depends_on=tuple(map(Dependency, awaited))))
    world.apply(stop_or_start_service(world.snapshot, world.service("shop_init").id, is_stopped=True).changes)
    deploy(world, services("etcd:2"))
    world.run_for(100)
    assert images(world) == ["etcd:1" if is_member else "etcd:2"] * 3


def test_the_preview_shows_the_restart_of_a_member_that_will_wait():
    world = started(services())
    world.kill(node_of(world, "shop_c"))
    world.settle()
    service = world.service("shop_a")
    plan = update_service(world.snapshot, service.id, service.version, member("shop_a", image="etcd:2"), hooks=FEATURES)
    (preview,) = forecast(world.snapshot, plan.changes, [service.id], now=world.clock.now())
    assert preview.stopped == 1


def test_a_change_of_one_member_wakes_the_others():
    world = started([*services(), member("shop_other", image="redis:1")])
    dirty = DirtySet()
    dirty.mark_all(world.snapshot)
    dirty.services.clear()

    (task,) = world.running("shop_a")
    change = Update(replace(task, status=replace(task.status, is_shut=True)))
    snapshot, events = world.snapshot.step([change], version=world.snapshot.version + 1)
    dirty.mark_commit(Commit(snapshot.version, events, snapshot))
    assert dirty.services == {world.service(name).id for name in NAMES}


# -- drains, moves and reboots


def test_a_second_drain_waits_until_the_first_member_is_back():
    world = started(services())
    keep_quorum(world)
    first, second = node_of(world, "shop_a"), node_of(world, "shop_b")
    world.drain(first, timeout_seconds=300)
    world.run_for(10)
    world.drain(second, timeout_seconds=300)
    world.run_for(100)
    assert "member shop_a is down" in why(world, "shop_b")

    world.drain(first, Availability.ACTIVE)
    world.run_for(30)
    assert [bool(world.running(name)) for name in NAMES] == [True, False, True]


def test_the_timeout_of_a_drain_stops_a_member_regardless():
    world = started(services())
    world.kill(node_of(world, "shop_a"))
    world.drain(node_of(world, "shop_b"), timeout_seconds=60)
    world.run_for(59)
    assert world.running("shop_b")
    world.run_for(5)
    assert not world.running("shop_b")


def test_members_that_can_run_only_on_the_drained_node_do_not_wait_for_each_other():
    world = started(services(), VolumeWorld(nodes=1))
    world.drain("n1", timeout_seconds=300)
    world.run_for(5)
    assert not ready(world)


@pytest.mark.parametrize(
    ("world_type", "specs"),
    [
        (VolumeWorld, [replace(member(name, read_only(BIND)), member_group="etcd") for name in NAMES]),
        (ClusterVolumeWorld, cluster_members()),
    ],
    ids=["stateless", "cluster"],
)
def test_members_leave_a_drained_node_one_at_a_time(world_type, specs):
    world = world_type()
    for node_id in ("n2", "n3"):
        world.drain(node_id, Availability.PAUSE)
    started(specs, world)
    for node_id in ("n2", "n3"):
        world.drain(node_id, Availability.ACTIVE)

    keep_quorum(world)
    world.drain("n1", timeout_seconds=300)
    for _ in range(10):
        world.run_for(10)
    assert len(ready(world)) == 3
    assert {task.node_id for task in ready(world)} == {"n2", "n3"}


def test_the_move_of_a_volume_waits_for_a_member_that_is_down():
    world = started(services(), OperationWorld())
    lost = node_of(world, "shop_c")
    world.kill(lost)
    keep_quorum(world)
    world.begin(node_of(world, "shop_a"), node_of(world, "shop_b"), "shop_a_data")
    world.settle()
    assert "member shop_c is down" in why(world, "shop_a")

    world.boot(lost)
    world.settle()
    assert not world.running("shop_a")


def test_members_that_share_a_moving_volume_all_stop():
    shared = replace(LOCAL, source="shop_shared", target="/shared", single_node=True)
    specs = [member(name, replace(LOCAL, source=f"{name}_data"), shared) for name in NAMES]
    world = started(specs, OperationWorld())
    source = node_of(world, "shop_a")
    world.begin(source, "n2" if source == "n1" else "n1", "shop_shared")
    world.settle()
    assert not ready(world)


def test_a_rolling_reboot_keeps_the_quorum():
    world = started(services(), RebootWorld())
    keep_quorum(world)
    world.start()
    world.finish()
    assert sorted(world.rebooted) == ["n1", "n2", "n3"]


def test_a_rolling_reboot_stops_while_a_member_is_down():
    world = started(services(), RebootWorld())
    other = node_of(world, "shop_a")
    world.drain(node_of(world, "shop_c"))
    world.run_for(60)
    keep_quorum(world)
    world.start(other)
    world.finish()
    assert (world.operation.state, world.rebooted) == (RebootState.STOPPED, [])
    assert "member shop_c is down" in world.operation.message


def test_a_member_whose_node_was_silent_must_settle_again_before_another_stops():
    world = started(services())
    node_id = node_of(world, "shop_c")
    world.set_state(node_id, NodeState.DOWN)
    deploy(world, services("etcd:2"))
    world.clock.advance(60)

    world.set_state(node_id, NodeState.READY)  # its agent has yet to say how the task is
    world.run_for(4)
    assert all(task.is_wanted for task in world.tasks("shop_a"))
    assert images(world) == ["etcd:1"] * 3

    world.settle()
    assert images(world) == ["etcd:2"] * 3
