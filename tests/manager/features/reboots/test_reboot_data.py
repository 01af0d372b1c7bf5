"""Data stays where it is during a rolling reboot, and the dry run names what is down."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.cluster_volume_world import cluster
from lib.worlds.reboot_world import RebootWorld
from lib.worlds.sync_world import SyncWorld, in_sync
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import REBOOTS
from pyswarm.manager.core.tasks.node_reboots import reboot_request
from pyswarm.manager.features.reboots.checks import ClusterHealth, cluster_health
from pyswarm.manager.features.reboots.planner import WAIT_SECONDS, plan_reboots
from pyswarm.manager.features.reboots.preview import outages
from pyswarm.manager.features.reboots.requests import new_operation, start
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.standbys import plan_standbys
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.status import MemberReport, RaftRole
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.networks import FloatingStatus
from pyswarm.proto.model.reboots import REBOOT_TIMEOUT_SECONDS, RebootPhase, RebootState
from pyswarm.proto.model.spec import Mount, ServiceSpec
from pyswarm.proto.model.states import Availability, MountType, Persistence
from pyswarm.proto.model.volumes import OperationKind, VolumeOperation
from pyswarm.proto.v1.volume_jobs_pb2 import ArbitrationRequest

LOCAL = Mount(MountType.VOLUME, "data", "/data")
HOST_PATH = Mount(MountType.BIND, "/srv/data", "/data")


def database(*mounts: Mount) -> ServiceSpec:
    spec = a_service_spec("db", replicas=1)
    container = replace(spec.task_template.container_spec, mounts=mounts)
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


def world_with(spec: ServiceSpec) -> tuple[RebootWorld, str]:
    world = RebootWorld(3, managers=3)
    world.create(spec)
    world.settle()
    return world, world.running(spec.name)[0].node_id


def dry_run(world: RebootWorld, node_id: str) -> list[str]:
    return outages(world.snapshot, world.new_operation(), world.node(node_id), world.health, now=world.clock.now())


def stale_standbys(world: World) -> tuple[str, ...]:
    indexes = dict.fromkeys(("commit_index", "applied_index", "last_index", "durable_index", "snapshot_index"), 1)
    report = MemberReport(
        member=Member("a", "n1", "", ""), role=RaftRole.LEADER, is_voter=True, term=1, leader_raft_id="a",
        in_reach=("a",), has_quorum=True, journal_bytes=0, peers=(), **indexes,
    )  # fmt: skip
    return cluster_health(world.snapshot, report, {"a": "n1"}, PoolReports(), now=world.clock.now()).stale_standbys


class RebootingSyncWorld(SyncWorld):
    """Its nodes are workers, and each is down for two steps of its reboot."""

    def __init__(self) -> None:
        super().__init__()
        self.rebooted: list[str] = []
        self._boots_at = 0.0
        for node in list(self.snapshot.nodes()):
            self.describe(node.id, features=(*node.description.features, REBOOTS), instance_id="first")

    @property
    def health(self) -> ClusterHealth:
        return ClusterHealth("m1", frozenset({"m1"}), frozenset({"m1"}), stale_standbys(self))

    def step(self, seconds: float = 5.0) -> None:
        super().step(seconds)
        plan, _ = plan_reboots(self.snapshot, self.health, now=self.now, leader_since=0, new_id=self.new_id)
        self.apply(plan.changes)
        for node_id in self.pools:
            if node_id in self.dead and self.now >= self._boots_at:
                self.describe(node_id, instance_id="second")
                self.boot(node_id)
            elif reboot_request(self.snapshot, node_id) and node_id not in self.rebooted:
                self.rebooted.append(node_id)
                self._boots_at = self.now + 2 * seconds
                self.kill(node_id)


@pytest.mark.long
@pytest.mark.parametrize(
    ("mount", "cause"), [(LOCAL, "`local` volumes"), (HOST_PATH, "host paths"), (cluster(), "cluster volumes")]
)
def test_a_task_waits_for_the_node_with_its_data(mount: Mount, cause: str):
    world, home = world_with(database(mount))
    (outage,) = dry_run(world, home)
    assert outage.startswith(f"service db is down until the node is back: its {cause}")
    world.start()
    world.finish()
    assert (world.operation.state, len(world.rebooted)) == (RebootState.COMPLETED, 3)
    assert {task.node_id for task in world.tasks("db")} == {home}
    assert len(world.running("db")) == 1
    assert OperationKind.MOVE not in {operation.kind for operation in world.operations()}


def test_host_paths_also_wait_for_a_node_that_does_not_return():
    world, home = world_with(database(HOST_PATH))
    world.staying_off.add(home)
    world.start(home)
    world.run_until(lambda: bool(world.dead))
    world.clock.advance(REBOOT_TIMEOUT_SECONDS)
    world.finish()
    assert (world.operation.state, world.running("db")) == (RebootState.STOPPED, [])


def test_host_paths_wait_for_a_node_that_reboots_while_the_operation_is_cancelled():
    world, home = world_with(database(HOST_PATH))
    world.start(home)
    world.run_until(lambda: bool(world.dead))
    world.cancel()
    world.run_until(lambda: bool(world.running("db")))
    assert {task.node_id for task in world.tasks("db")} == {home}


def test_a_second_stop_for_a_missing_node_also_warns_about_host_paths():
    world, home = world_with(database(HOST_PATH))
    world.staying_off.add(home)
    world.start(home)
    world.run_until(lambda: bool(world.dead))
    for _ in range(2):
        world.clock.advance(WAIT_SECONDS)
        world.finish()
        assert "Do not skip or cancel" in world.operation.remedy
        world.resume()


def test_a_paused_node_with_data_is_refused_because_its_task_could_not_return():
    world, home = world_with(database(LOCAL))
    world.drain(home, Availability.PAUSE)
    assert "it is paused" in world.new_operation().results[0].skip_reason


def test_a_cluster_volume_switches_to_its_standby():
    world, home = world_with(database(cluster(standby="30s")))
    world.change_volume(standby_node_id="n3")
    assert dry_run(world, home) == ["service db is interrupted while its cluster volumes switch to their standby"]
    world.start(home)
    world.finish()
    assert (world.operation.state, world.running("db")[0].node_id) == (RebootState.COMPLETED, "n3")


def test_a_standby_on_a_node_that_is_down_is_not_waited_for():
    world, _ = world_with(database(cluster(standby="30s")))
    world.change_volume(standby_node_id="n3")
    assert stale_standbys(world) == ("pg",)
    world.kill("n3")
    assert stale_standbys(world) == ()


def test_a_synchronous_standby_is_waited_for_until_it_is_in_sync():
    world = in_sync()
    assert stale_standbys(world) == ()
    world.ask("n1", ArbitrationRequest.CONTINUE_ALONE)
    assert stale_standbys(world) == ("pg",)


@pytest.mark.long
def test_a_rolling_reboot_swaps_the_nodes_of_a_device_and_keeps_the_pair():
    world = RebootingSyncWorld()
    world.create(database(cluster(standby="sync", limit_bytes="1G")))
    world.until(lambda: world.running("db") and world.device.is_in_sync)
    world.data().append(1)
    operation = new_operation(world.snapshot, world.health, None, id="reboot", if_required=False, now=world.now)
    world.apply(start(world.snapshot, operation).changes)
    world.until(lambda: sorted(world.rebooted) == ["n1", "n2", "n3"] and world.device.is_in_sync, steps_max=400)
    assert (world.data(), sorted(world.pair), world.resyncs) == ([1], ["n1", "n2"], 1)
    kinds = {operation.kind for operation in world.snapshot.all(VolumeOperation)}
    assert kinds == {OperationKind.CREATE, OperationKind.BACKUP, OperationKind.MOVE}  # its default backup


def test_a_standby_is_not_replaced_for_its_reboot():
    world, _ = world_with(database(cluster(standby="30s")))
    world.apply(plan_standbys(world.snapshot, PoolReports(), now=world.clock.now()).changes)
    volume = world.volume()
    assert volume.cluster is not None
    world.start(volume.cluster.standby_node_id)
    world.run_to(RebootPhase.DRAINING)
    assert not plan_standbys(world.snapshot, PoolReports(), now=world.clock.now()).changes
    world.run_until(lambda: bool(world.dead))
    assert not plan_standbys(world.snapshot, PoolReports(), now=world.clock.now() + 600).changes


def test_the_dry_run_names_a_floating_address_that_no_other_node_can_hold():
    world, address = RebootWorld(3), "192.168.1.50"
    assert world.snapshot.cluster is not None
    world.apply([Update(replace(world.snapshot.cluster, floating_address=address))])
    world.apply([Update(replace(world.node("n2"), floating=FloatingStatus(address, "192.168.1.2", is_holder=True)))])
    assert dry_run(world, "n2") == [f"the floating address {address} is down, because no other node can hold it"]
    assert dry_run(world, "n3") == []
    world.apply([Update(replace(world.node("n3"), floating=FloatingStatus(address, "192.168.1.3")))])
    assert dry_run(world, "n2") == []


def test_the_dry_run_names_single_replicas_missing_capacity_and_the_api():
    world = RebootWorld(2)
    world.create(a_service_spec("single", replicas=1))
    world.create(a_service_spec("web", replicas=4))
    world.create(a_service_spec("pinned", replicas=2, constraints=("node.id==n1",)))
    world.settle()
    pinned, single, api = dry_run(world, "n1")
    assert pinned.startswith("service pinned is down until the node is back: no suitable node")
    assert single.startswith("service single is interrupted")
    assert api.startswith("the API is down")
    assert dry_run(world, "n2") == []


def test_the_dry_run_names_the_persistent_replicas_that_move():
    world, home = world_with(replace(database(), persistence=Persistence.PERSISTENT))
    assert "service db moves, and its node sets its files outside volumes aside" in dry_run(world, home)

    for spec in (database(), replace(database(LOCAL), persistence=Persistence.PERSISTENT)):
        world, home = world_with(spec)
        assert not any("files" in line for line in dry_run(world, home))
