"""A replica keeps its room between two of its tasks, and is not stopped for a replacement that has none."""

from collections.abc import Callable
from typing import Any

import pytest
from lib.specs.builders import GIB, a_node, a_port
from lib.worlds.reboot_world import RebootWorld
from lib.worlds.volume_world import LOCAL, START_FIRST, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.api.explain.verdicts import node_groups
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.proto.model.networks import Subnet
from pyswarm.proto.model.spec import PortConfig, RestartPolicy, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction, NodeState, PublishMode, RestartCondition, TaskState, UpdateState

PINNED_IMAGE = "db:1@sha256:" + "0" * 64
NEEDS: dict[str, dict[str, Any]] = {
    "memory": {"reserve_memory_bytes": 6 * GIB},
    "port": {"ports": (a_port(),)},
    "device": {"reserve_generic": {"gpu": 1}},
}
KINDS: dict[str, Callable[..., ServiceSpec]] = {
    "stateless": mounting,
    "volume": lambda **options: mounting(LOCAL, **options),
    "global": lambda **options: mounting(is_global=True, **options),
}
each_kind = pytest.mark.parametrize("kind", KINDS)


class RacingWorld(VolumeWorld):
    """Each node has 8 GiB and a GPU. The scheduler sees every change before the orchestrator does."""

    def __init__(self, nodes: int = 1, *, changes_leader: bool = False) -> None:
        self._changes_leader = changes_leader
        super().__init__(nodes)
        self.resize(8)

    def resize(self, gib: int) -> None:
        resources = a_node(memory_bytes=gib * GIB, generic=("gpu=g1",)).description.resources
        for node in list(self.snapshot.nodes()):
            self.apply([Update(replace(node, description=replace(node.description, resources=resources)))])

    def versions(self, *names: str) -> list[int]:
        return [task.spec_version for name in names for task in self.running(name)]

    def _decide(self, service_id: str) -> Plan:
        self._schedule()
        return super()._decide(service_id)

    def _commit(self, changes: list[Change]) -> None:
        super()._commit(changes)
        assert self._waiting.table.rooms.slots == NodeTable(self.snapshot).rooms.slots
        if self._changes_leader:
            self.elect()


def memory(gib: int, name: str = "db", **options: Any) -> ServiceSpec:
    return mounting(name=name, reserve_memory_bytes=gib * GIB, **options)


def contested(kind: str, need: str = "memory", *, changes_leader: bool = False, **options: Any) -> RacingWorld:
    world = RacingWorld(changes_leader=changes_leader)
    world.run(KINDS[kind](image=PINNED_IMAGE, **NEEDS[need], **options))
    world.run(mounting(name="newcomer", priority=1, **NEEDS[need]))
    return world


def crash(world: RacingWorld) -> None:
    world.fail(world.running("db")[0])


def rejections(world: RacingWorld) -> None:
    world.missing.add(PINNED_IMAGE)
    crash(world)
    world.run_for(30)
    world.missing.clear()


def forced_update(world: RacingWorld) -> None:
    spec = world.service("db").spec
    world.update(replace(spec, task_template=replace(spec.task_template, force_update=1)))


def rollback(world: RacingWorld) -> None:
    spec = world.service("db").spec
    template = replace(spec.task_template, container_spec=replace(spec.task_template.container_spec, image="db:2"))
    config = UpdateConfig(failure_action=FailureAction.ROLLBACK)
    world.broken.add("db:2")
    world.update(replace(spec, task_template=template, update_config=config))


def power_cut(world: RacingWorld) -> None:
    world.kill("n1")
    world.run_for(60)
    world.boot("n1")


def graceful_reboot(world: RacingWorld) -> None:
    world.set_state("n1", NodeState.DISCONNECTED)
    world.run_for(60)
    world.boot("n1")


@each_kind
@pytest.mark.parametrize(("need", "changes_leader"), [*((need, False) for need in NEEDS), ("memory", True)])
@pytest.mark.parametrize("gap", [crash, rejections, forced_update, rollback, power_cut, graceful_reboot])
def test_a_waiting_task_does_not_take_the_room_of_a_replica(
    kind: str, need: str, changes_leader: bool, gap: Callable[[RacingWorld], None]
) -> None:
    world = contested(kind, need, changes_leader=changes_leader)
    (old,) = world.running("db")
    waiting = world.tasks("newcomer")

    gap(world)
    world.settle()

    (new,) = world.running("db")
    assert new.id != old.id
    assert new.assigned_generic == old.assigned_generic
    assert world.wait_reason("newcomer") == waiting[0].status.err
    assert not any(task.booking for task in world.snapshot.tasks())


class RacingRebootWorld(RebootWorld):
    def _decide(self, service_id: str) -> Plan:
        self._schedule()
        return super()._decide(service_id)


@each_kind
def test_a_rolling_reboot_keeps_the_room_although_it_drains_the_node(kind: str) -> None:
    world = RacingRebootWorld(2)
    world.run(KINDS[kind](on="n2", **NEEDS["memory"]))
    world.run(memory(6, "newcomer", on="n2", priority=1))
    world.start("n2")
    world.finish()
    assert world.rebooted == world.nodes_of("db") == ["n2"]


def test_a_waiting_replica_of_the_same_service_does_not_take_it_either() -> None:
    world = RacingWorld()
    world.run(memory(6, replicas=2))
    power_cut(world)
    world.settle()
    crash(world)
    world.settle()
    assert [task.slot for task in world.running("db")] == [1]


@each_kind
@pytest.mark.parametrize("gap", [crash, power_cut])
@pytest.mark.parametrize("end", ["given up", "stopped", "removed", "constrained away", "scaled away"])
def test_the_room_is_freed_when_the_replica_is_not_coming_back(
    kind: str, gap: Callable[[RacingWorld], None], end: str
) -> None:
    condition = RestartCondition.NONE if end == "given up" else RestartCondition.ANY
    world = contested(kind, restart=RestartPolicy(condition=condition))
    service_id = world.service("db").id
    gap(world)
    if end == "stopped":
        world.apply([Update(replace(world.service("db"), is_stopped=True))])
    elif end == "removed":
        world.remove("db")
    elif end == "scaled away" and kind != "global":
        world.scale("db", 0)
    elif end != "given up":
        world.join(a_node("n2", cpus=1, memory_bytes=GIB, version=0))
        world.update(KINDS[kind](image=PINNED_IMAGE, on="n2", **NEEDS["memory"]))
    VolumeWorld._decide(world, service_id)  # before the scheduler can place the successor
    world.run_for(60)
    assert world.running("newcomer")


def test_the_room_is_freed_when_the_replica_has_started_elsewhere() -> None:
    world = RacingWorld(2)
    world.run(memory(6))
    world.run(memory(6, "newcomer", on="n1"))
    power_cut(world)
    world.settle()
    assert (world.nodes_of("db"), world.nodes_of("newcomer")) == (["n2"], ["n1"])


def test_bookings_on_a_node_that_returns_smaller_do_not_block_each_other() -> None:
    world = RacingWorld()
    world.run(memory(4, "a"), memory(4, "b"))
    world.kill("n1")
    world.run_for(60)
    world.resize(6)
    world.boot("n1")
    world.settle()
    assert world.versions("a", "b") == [1]


def test_an_update_books_only_what_it_adds_while_its_image_is_pulled() -> None:
    world = RacingWorld()
    world.run(memory(4))
    world.pull_seconds["db:2"] = 60
    world.update(memory(6, image="db:2"))
    world.run_for(5)
    world.create(memory(3, "large"))
    world.create(memory(2, "small"))
    world.run_for(5)
    assert [len(world.running(name)) for name in ("large", "small")] == [0, 1]
    world.settle()
    assert world.versions("db") == [2]


@pytest.mark.parametrize(("need", "text"), [("memory", "too little memory"), ("port", "is taken")])
def test_why_says_that_the_room_is_kept(need: str, text: str) -> None:
    world = contested("volume", need)
    crash(world)
    (group,) = node_groups(world.snapshot, world.snapshot.revision_of(world.tasks("newcomer")[0]))
    (refusal,) = filter(None, (verdict.refusal for verdict in group.verdicts))
    assert refusal.endswith(f"{text}, counting what is kept for a replica's next task")


# -- replacements that could not start


@each_kind
@pytest.mark.parametrize("image", [PINNED_IMAGE, "db:2"], ids=["same image", "new image"])
@pytest.mark.parametrize("update", [UpdateConfig(), START_FIRST], ids=["stop-first", "start-first"])
@pytest.mark.parametrize("need", NEEDS)
def test_nothing_is_stopped_for_a_task_that_fits_nowhere(
    kind: str, image: str, update: UpdateConfig, need: str
) -> None:
    world = RacingWorld()
    world.run(KINDS[kind](image=PINNED_IMAGE), mounting(name="other", **NEEDS[need]))
    before = world.running("db")

    world.run(KINDS[kind](image=image, update=update, **NEEDS[need]))

    assert world.running("db") == before
    status = world.service("db").update_status
    assert status.state is UpdateState.PAUSED
    assert ("port already in use" if need == "port" else "insufficient resources") in status.message


@pytest.mark.parametrize(
    "change", [{"reserve_memory_bytes": 9 * GIB}, {"affinities": ("service==none",)}, {"on": "n9"}]
)
def test_replicas_that_crash_during_a_blocked_update_restart_as_they_were(change: dict[str, Any]) -> None:
    world = RacingWorld()
    world.run(mounting(replicas=2))
    world.update(mounting(replicas=2, image="db:2", **change))
    world.run_for(5)
    for task in world.running("db"):
        world.fail(task)
    world.run_for(30)
    assert world.versions("db") == [1, 1]


def test_a_task_in_its_restart_delay_is_not_given_up_for_one_that_fits_nowhere() -> None:
    world = contested("volume")
    crash(world)
    world.run_for(1)
    world.update(mounting(LOCAL, reserve_memory_bytes=9 * GIB))
    world.run_for(30)
    assert world.versions("db") == [1]


def test_why_does_not_blame_the_task_that_would_stop_first() -> None:
    world = contested("stateless", "port")
    world.run(memory(9, **NEEDS["port"]))
    (group,) = node_groups(world.snapshot, world.snapshot.revision_of(world.fresh("db")[0]))
    assert [verdict.refusal for verdict in group.verdicts if verdict.refusal] == ["too little memory"]


def test_nothing_is_stopped_for_a_task_whose_new_network_is_full() -> None:
    world = RacingWorld()
    networks = (world.create_network("small", subnets=(Subnet("10.9.0.0/29"),)).id,)
    world.run(mounting(), mounting(name="other", replicas=8, networks=networks))
    world.update(mounting(networks=networks, endpoint_mode="dnsrr"))
    world.run_for(30)
    assert world.versions("db") == [1]
    world.remove("other")
    world.settle()
    assert world.versions("db") == [2]


def test_room_on_another_node_does_not_help_a_task_that_is_bound_to_its_data() -> None:
    world = RacingWorld(2)
    world.run(mounting(LOCAL))
    world.run(memory(6, "other", on="n1"))
    world.run(mounting(LOCAL, **NEEDS["memory"]))
    assert world.versions("db") == [1]


@each_kind
def test_a_blocked_update_continues_when_there_is_room(kind: str) -> None:
    world = RacingWorld()
    world.run(KINDS[kind](reserve_memory_bytes=4 * GIB), memory(4, "other"))
    world.update(KINDS[kind](**NEEDS["memory"]))
    world.run_for(30)
    crash(world)
    world.run_for(30)
    assert world.versions("db") == [1]
    world.remove("other")
    world.settle()
    assert world.versions("db") == [2]


@pytest.mark.parametrize(("gib", "versions"), [(4, [2, 2]), (5, [1, 2]), (6, [1, 1])])
@pytest.mark.parametrize("names", ["a", "ab"], ids=["one service", "two services"])
def test_replicas_that_grow_together_do_not_count_on_the_same_room(gib: int, versions: list[int], names: str) -> None:
    world = RacingWorld()
    options = {"image": PINNED_IMAGE, "replicas": 2 // len(names), "update": UpdateConfig(parallelism=0)}
    for size in (3, gib):
        world.run(*[memory(size, name, **options) for name in names])
    assert sorted(world.versions(*names)) == versions


@pytest.mark.parametrize("update", [UpdateConfig(), START_FIRST], ids=["stop-first", "start-first"])
@pytest.mark.parametrize("what", ["nodes", "ports"])
def test_two_services_exchange_their_rooms_once_both_are_updated(what: str, update: UpdateConfig) -> None:
    def spec(name: str, place: int, **options: Any) -> ServiceSpec:
        if what == "nodes":
            return memory(6, name, on=f"n{place}", **options)
        port = PortConfig(target_port=80, published_port=place, publish_mode=PublishMode.HOST)
        return mounting(name=name, on="n1", ports=(port,), **options)

    world = RacingWorld(2)
    world.run(spec("a", 1), spec("b", 2))
    world.run(spec("newcomer", 1, priority=1))
    world.update(spec("a", 2))
    world.run_for(30)
    assert world.versions("a", "b") == [1, 1]
    world.run(spec("b", 1, update=update))
    assert world.versions("a", "b") == [2, 2]


@each_kind
def test_an_update_that_needs_nothing_more_makes_no_trial(kind: str) -> None:
    world = contested(kind)
    forced_update(world)
    world.round()
    assert [(t.desired_state, t.prefetch) for t in world.tasks("db")] == [
        (TaskState.SHUTDOWN, None),
        (TaskState.READY, None),
    ]
