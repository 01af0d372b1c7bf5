"""What the scheduler and the orchestrators do about half-broken nodes, on a virtual clock."""

from collections import Counter
from typing import Any

import pytest
from lib.specs.builders import GIB, a_node, a_port, a_service_spec
from lib.worlds.node_conditions import GrayWorld
from msgspec.structs import replace

from pyswarm.manager.core.operations.renewals import recreated
from pyswarm.manager.core.orchestrator.moves.overcommit import evict_overcommitted
from pyswarm.manager.core.orchestrator.moves.rebalance import rebalance
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.conditions import (
    DAEMON_DEGRADED,
    DAEMON_UNRESPONSIVE,
    DISK_FULL,
    DNS_UNAVAILABLE,
    DUPLICATE_IDENTITY,
    MEMORY_PRESSURE,
    NETWORK_UNAVAILABLE,
)
from pyswarm.proto.model.spec import ContainerSpec, Mount, ReplicatedJob, RestartPolicy, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import (
    FilesFate,
    JobState,
    MountType,
    PlacementStrategy,
    RestartCondition,
    TaskState,
    UpdateOrder,
    UpdateState,
)

NEW_IMAGE = "registry.lab:5000/web:2"
NEVER_RESTART = RestartPolicy(condition=RestartCondition.NONE)
WITH_VOLUME = ContainerSpec(mounts=(Mount(MountType.VOLUME, source="data", target="/data"),))
ORDERS = [UpdateOrder.STOP_FIRST, UpdateOrder.START_FIRST]


def deploy(world: GrayWorld, name: str = "web", **options: Any) -> ServiceSpec:
    spec = a_service_spec(name, **options)
    world.create(spec)
    world.run_for(1)
    return spec


def update_image(world: GrayWorld, spec: ServiceSpec) -> None:
    container = replace(spec.task_template.container_spec, image=NEW_IMAGE)
    world.update(replace(spec, task_template=replace(spec.task_template, container_spec=container)))


def update_state(world: GrayWorld) -> UpdateState:
    return world.service("web").update_status.state


def set_history_limit(world: GrayWorld, limit: int) -> None:
    cluster = world.snapshot.cluster
    assert cluster is not None
    world.apply([Update(replace(cluster, spec=replace(cluster.spec, task_history_retention_limit=limit)))])


# -- placement


@pytest.mark.parametrize(
    "options", [{}, {"strategy": PlacementStrategy.BINPACK}, {"preferences": ("node.labels.zone",)}], ids=str
)
@pytest.mark.parametrize("type", [DAEMON_UNRESPONSIVE, DISK_FULL, MEMORY_PRESSURE, NETWORK_UNAVAILABLE])
def test_a_node_with_a_condition_gets_no_new_task_and_keeps_those_that_run(type: str, options: dict[str, Any]) -> None:
    world = GrayWorld()
    deploy(world, "old", replicas=3)
    before = world.running("old")
    world.set_conditions("n1", type)
    deploy(world, replicas=6, **options)
    world.settle()
    assert len(world.running("web")) == 6
    assert "n1" not in {task.node_id for task in world.tasks("web")}
    assert world.running("old") == before


@pytest.mark.parametrize("type", [DUPLICATE_IDENTITY, DAEMON_DEGRADED, DNS_UNAVAILABLE, "FromANewerAgent"])
def test_conditions_that_do_not_affect_a_task_do_not_keep_it_away(type: str) -> None:
    world = GrayWorld()
    world.set_conditions("n1", type)
    deploy(world, replicas=3)
    assert world.nodes_running("web") == ["n1", "n2", "n3"]


@pytest.mark.parametrize(
    ("type", "network", "is_avoided"), [(NETWORK_UNAVAILABLE, "host", False), (DNS_UNAVAILABLE, "back", True)]
)
def test_network_conditions_affect_only_tasks_that_need_the_network(type: str, network: str, is_avoided: bool) -> None:
    world = GrayWorld()
    network_id = world.create_network("back").id if network == "back" else network
    world.set_conditions("n1", type)
    deploy(world, replicas=3, networks=(network_id,))
    assert len(world.running("web")) == 3
    assert ("n1" not in world.nodes_running("web")) is is_avoided


def test_a_task_waits_with_the_reason_while_the_healthy_nodes_are_full() -> None:
    world = GrayWorld(2)
    world.set_conditions("n1", DISK_FULL)
    deploy(world, replicas=2, max_replicas=1)
    assert "node condition DiskFull on 1 node" in world.tasks("web")[1].status.err
    world.set_conditions("n1")
    world.settle()
    assert world.nodes_running("web") == ["n1", "n2"]


@pytest.mark.parametrize("options", [{"replicas": 3}, {"is_global": True}], ids=str)
def test_a_condition_on_every_node_does_not_stop_the_cluster_from_trying(options: dict[str, Any]) -> None:
    world = GrayWorld()
    for node_id in ("n1", "n2", "n3"):
        world.set_conditions(node_id, DISK_FULL)
    deploy(world, **options)
    assert world.nodes_running("web") == ["n1", "n2", "n3"]
    assert len(world.tasks("web")) == 3


@pytest.mark.parametrize("constraints", [("node.id==n1",), ("node.id!=n2",)])
def test_a_condition_on_every_eligible_node_does_not_either(constraints: tuple[str, ...]) -> None:
    world = GrayWorld(2)
    world.set_conditions("n1", DISK_FULL)
    deploy(world, constraints=constraints)
    assert world.nodes_running("web") == ["n1"]


def test_when_all_nodes_have_conditions_the_mildest_is_chosen() -> None:
    world = GrayWorld()
    for node_id, type in (("n1", DAEMON_UNRESPONSIVE), ("n2", MEMORY_PRESSURE), ("n3", DISK_FULL)):
        world.set_conditions(node_id, type)
    deploy(world, replicas=3)
    assert world.nodes_running("web") == ["n2"] * 3


def test_drains_and_rebalancing_move_nothing_onto_the_node() -> None:
    world = GrayWorld()
    world.set_conditions("n1", DISK_FULL)
    deploy(world, replicas=6)
    assert not rebalance(world.snapshot, [world.service("web")], now=world.clock.now())[1]
    world.drain("n2")
    world.settle()
    assert world.nodes_running("web") == ["n3"] * 6


def test_reservations_are_limited_by_allocatable_resources_but_running_tasks_stay() -> None:
    world = GrayWorld(1)
    deploy(world, replicas=7, reserve_memory_bytes=GIB)
    node = world.snapshot.node("n1")
    assert node is not None
    allocatable = replace(node.description.resources, memory_bytes=6 * GIB)
    node = replace(node, description=replace(node.description, allocatable=allocatable))
    world.apply([Update(node)])
    assert not evict_overcommitted(world.snapshot, node, now=world.clock.now()).changes
    world.scale("web", 8)
    world.settle()
    assert len(world.running("web")) == 7


# -- tasks that have not started


@pytest.mark.parametrize("job", [None, ReplicatedJob(max_concurrent=3, total_completions=3)], ids=["service", "job"])
def test_a_task_stuck_on_a_hung_node_starts_elsewhere_at_once_whatever_its_policy(job: ReplicatedJob | None) -> None:
    world = GrayWorld()
    world.dead.add("n1")
    deploy(world, replicas=3, job=job, restart=NEVER_RESTART)
    world.set_conditions("n1", DAEMON_UNRESPONSIVE)
    world.run_for(1)
    assert len(world.running("web")) == 3
    (stuck,) = world.snapshot.tasks_of_node("n1")
    assert "has the condition DaemonUnresponsive" in stuck.stop_why
    world.settle()
    assert job is None or world.service("web").job_status.state is JobState.COMPLETE


def test_a_stuck_task_stays_until_another_node_is_in_better_condition() -> None:
    world = GrayWorld(2)
    world.dead.add("n1")
    for node_id in ("n1", "n2"):
        world.set_conditions(node_id, DAEMON_UNRESPONSIVE)
    deploy(world)
    world.run_for(60)
    assert [task.node_id for task in world.tasks("web")] == ["n1"]
    world.set_conditions("n2")
    world.run_for(6)
    assert world.nodes_running("web") == ["n2"]


# -- failures that the node caused


def test_a_rejection_by_the_node_moves_the_task_at_once_whatever_its_policy() -> None:
    world = GrayWorld(4)
    world.rejecting["n1"] = DISK_FULL
    deploy(world, replicas=4, restart=NEVER_RESTART)
    assert len(world.running("web")) == 4
    assert world.rejections == ["n1"]


def test_rejections_by_the_node_neither_use_up_nor_renew_restart_attempts() -> None:
    world = GrayWorld(1)
    deploy(world, restart=RestartPolicy(max_attempts=2))
    for _ in range(2):
        world.rejecting["n1"] = DISK_FULL
        world.fail(world.running("web")[0])
        world.run_for(200)
        world.rejecting.clear()
        world.settle()
    world.fail(world.running("web")[0])
    world.settle()
    assert not world.running("web")


@pytest.mark.long
@pytest.mark.parametrize("history_limit", [0, 1, 5])
@pytest.mark.parametrize("order", ORDERS)
def test_rejections_by_every_node_are_retried_with_backoff_and_disturb_no_more_slots(
    order: UpdateOrder, history_limit: int
) -> None:
    world = GrayWorld()
    set_history_limit(world, history_limit)
    eager = RestartPolicy(delay_seconds=0, max_delay_seconds=0)
    spec = deploy(world, replicas=3, restart=eager, update=UpdateConfig(order=order))
    world.rejecting = dict.fromkeys(("n1", "n2", "n3"), DISK_FULL)
    update_image(world, spec)
    world.run_for(120)
    assert 3 < len(world.rejections) < 100
    assert len(world.running("web")) == (3 if order is UpdateOrder.START_FIRST else 2)
    assert update_state(world) is UpdateState.UPDATING
    world.rejecting.clear()
    world.settle()
    assert update_state(world) is UpdateState.COMPLETED


@pytest.mark.parametrize("order", ORDERS)
def test_a_rejection_by_the_node_does_not_count_against_an_update(order: UpdateOrder) -> None:
    world = GrayWorld(4)
    spec = deploy(world, replicas=4, update=UpdateConfig(order=order))
    world.rejecting["n1"] = DISK_FULL
    update_image(world, spec)
    world.settle()
    assert world.rejections
    assert update_state(world) is UpdateState.COMPLETED
    assert len(world.fresh("web")) == 4


@pytest.mark.parametrize("order", ORDERS)
def test_an_image_that_fits_on_no_node_fails_the_update_by_the_progress_deadline(order: UpdateOrder) -> None:
    world = GrayWorld()
    spec = deploy(world, replicas=3, update=UpdateConfig(order=order, progress_deadline_seconds=60))
    world.rejecting = dict.fromkeys(("n1", "n2", "n3"), DISK_FULL)
    update_image(world, spec)
    world.run_for(150)
    assert update_state(world) is UpdateState.PAUSED
    assert "no space left" in world.service("web").update_status.message


# -- nodes that report no cause


@pytest.mark.parametrize("replicas", [1, 4, 20])
@pytest.mark.parametrize(
    "options", [{}, {"strategy": PlacementStrategy.BINPACK}, {"preferences": ("node.labels.zone",)}], ids=str
)
def test_a_node_that_rejects_for_no_known_cause_does_not_get_the_retry(replicas: int, options: dict[str, Any]) -> None:
    world = GrayWorld(0)
    for number in range(1, 5):
        world.join(a_node(f"n{number}", labels={"zone": f"z{number}"}, version=0))
    world.rejecting["n1"] = ""
    deploy(world, replicas=replicas, **options)
    world.run_for(6)
    assert world.rejections
    assert len(world.running("web")) == replicas


def test_a_node_that_rejected_two_services_is_ranked_last_for_all_until_its_penalty_ends() -> None:
    world = GrayWorld(2)
    world.rejecting["n1"] = ""
    for number in range(6):
        deploy(world, f"service{number}")
        world.run_for(6)
    assert world.rejections == ["n1", "n1"]
    world.rejecting.clear()
    world.clock.advance(120)
    deploy(world)
    assert world.nodes_running("web") == ["n1"]


@pytest.mark.parametrize("history_limit", [0, -1])
def test_a_new_leader_knows_where_a_replica_keeps_crashing_whatever_the_history_limit(history_limit: int) -> None:
    world = GrayWorld(2)
    world.limit_history(history_limit)
    deploy(world, restart=RestartPolicy(delay_seconds=1, max_delay_seconds=1))
    nodes = []
    for _ in range(6):
        nodes += world.nodes_running("web")
        world.fail(world.running("web")[0])
        world.run_for(5)
    assert nodes == ["n1"] * 5 + ["n2"]
    assert NodeTable(world.snapshot).failing_nodes(world.running("web")[0].revision_id, world.clock.now()) == ["n1"]


def test_a_registry_outage_does_not_herd_the_replicas_onto_the_node_that_has_not_tried() -> None:
    world = GrayWorld(4)
    world.missing.add("web:1")
    deploy(world, replicas=3, image="web:1")
    world.missing.clear()
    world.settle()
    assert len(world.running("web")) == 3
    assert max(Counter(world.nodes_running("web")).values()) <= 2


# -- tasks that have only one node


@pytest.mark.parametrize(("type", "waits"), [(DISK_FULL, True), (MEMORY_PRESSURE, False)])
@pytest.mark.parametrize("options", [{"is_global": True}, {"container": WITH_VOLUME}], ids=["global", "volume"])
def test_a_task_tied_to_the_node_waits_visibly_unless_the_node_is_only_degraded(
    options: dict[str, Any], type: str, waits: bool
) -> None:
    world = GrayWorld(2)
    deploy(world, **options)
    before = world.nodes_running("web")
    world.set_conditions("n1", type)
    world.fail(next(task for task in world.running("web") if task.node_id == "n1"))
    world.settle()
    pending = [task.status.err for task in world.tasks("web") if task.state is TaskState.PENDING]
    assert [f"node condition {type}" in error for error in pending] == ([True] if waits else [])
    world.set_conditions("n1")
    world.settle()
    assert world.nodes_running("web") == before


@pytest.mark.parametrize("options", [{"is_global": True}, {"container": WITH_VOLUME}], ids=["global", "volume"])
def test_an_update_keeps_a_tied_task_running_until_its_node_can_start_the_next(options: dict[str, Any]) -> None:
    world = GrayWorld()
    spec = deploy(world, **options)
    kept = world.snapshot.tasks_of_node("n1")[0]
    world.set_conditions("n1", DISK_FULL)
    update_image(world, spec)
    world.settle()
    assert [task for task in world.running("web") if task.spec_version == 1] == [kept]
    assert update_state(world) is UpdateState.UPDATING
    assert "has the condition DiskFull" in world.service("web").update_status.message
    world.set_conditions("n1")
    world.settle()
    assert update_state(world) is UpdateState.COMPLETED
    assert {task.spec_version for task in world.running("web")} == {2}


def test_a_global_task_that_waits_for_its_node_does_not_hold_up_or_fail_an_update() -> None:
    world = GrayWorld()
    world.set_conditions("n1", DISK_FULL)
    spec = deploy(world, is_global=True, update=UpdateConfig(progress_deadline_seconds=60))
    update_image(world, spec)
    world.settle()
    assert update_state(world) is UpdateState.COMPLETED
    world.set_conditions("n1")
    world.settle()
    assert [task.spec_version for task in world.running("web")] == [2, 2, 2]


def test_start_first_does_not_stop_a_task_to_free_capacity_on_a_node_that_takes_none() -> None:
    world = GrayWorld(2)
    spec = deploy(world, replicas=2, ports=(a_port(),), update=UpdateConfig(order=UpdateOrder.START_FIRST))
    world.set_conditions("n1", DISK_FULL)
    update_image(world, spec)
    world.run_for(60)
    assert world.nodes_running("web") == ["n1", "n2"]


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("container", [ContainerSpec(), WITH_VOLUME], ids=["plain", "volume"])
def test_a_recreation_on_a_full_disk_discards_the_old_files_first(order: UpdateOrder, container: ContainerSpec) -> None:
    world = GrayWorld(1)
    spec = deploy(world, update=UpdateConfig(order=order), container=container)
    (old,) = world.running("web")
    world.set_conditions("n1", DISK_FULL)
    world.rejecting["n1"] = DISK_FULL
    world.update(recreated(spec))
    world.run_for(1)
    assert world.snapshot.task(old.id).files_fate is FilesFate.DISCARD

    world.set_conditions("n1")
    world.rejecting.clear()
    world.settle()
    assert update_state(world) is UpdateState.COMPLETED
