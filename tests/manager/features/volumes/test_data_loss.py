"""What the loss of a node would do to volumes, host paths and images, and the alert about a blocked standby."""

from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from lib.specs.builders import GIB, a_service_spec
from lib.worlds.alert_world import AlertWorld
from lib.worlds.pool_world import database
from lib.worlds.sync_world import SYNC, SyncWorld, in_sync
from lib.worlds.volume_world import FAILS_OVER, mounting, read_only
from msgspec.structs import replace

from pyswarm.common.rules.storage.host_folders import FOLDER_LABEL, TO_CREATE
from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.features.alerts.predicates.findings import Unknown
from pyswarm.manager.features.alerts.standby_checks import StandbyChecks
from pyswarm.manager.features.volumes.cluster.builders import start_move
from pyswarm.manager.features.volumes.cluster.requests import fail_over
from pyswarm.manager.features.volumes.node_loss import explain_data_loss
from pyswarm.manager.features.volumes.simulation import simulated_volume_loop
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.node_loss import NodeLoss, Outcome
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, ClusterImage, HostFolder
from pyswarm.proto.model.spec import Mount, ServiceSpec, VolumeSpec, mounts_of
from pyswarm.proto.model.states import Availability, FolderState, MountType, Role, UpdateState
from pyswarm.proto.model.volumes import Backup, ManagedVolume

ASYNC = {"standby": "1m"}
BACKUPS = Mount(MountType.BIND, "/srv/backups", "/backups")
LOGS = Mount(MountType.VOLUME, "logs", "/logs")
HOG = a_service_spec("hog", constraints=("node.id==n2",), reserve_memory_bytes=7 * GIB)
DIGEST = f"sha256:{'a' * 64}"

with_each_standby = pytest.mark.parametrize("options", [SYNC, ASYNC, {**SYNC, "failover": "manual"}], ids=str)


def db(options: dict[str, str], *mounts: Mount, **fields: Any) -> ServiceSpec:
    return mounting(
        *mounts_of(database("pg", **options).task_template), *mounts, reserve_memory_bytes=2 * GIB, **fields
    )


def running(*specs: ServiceSpec) -> SyncWorld:
    world = SyncWorld()
    for node in list(world.snapshot.nodes()):
        world.describe(node.id, allowance=Allowance())
    for spec in specs:
        world.create(spec)
        world.until(partial(world.running, spec.name))
        world.steps()
    return world


def without(world: SyncWorld, *node_ids: str, **options: Any) -> NodeLoss:
    step, explain = (partial(hook, pools=world.reports) for hook in (simulated_volume_loop, explain_data_loss))
    return predict_loss(world.snapshot, node_ids, now=world.now, steps=[step], explainers=[explain], **options)


def finding(world: SyncWorld) -> Any:
    (only,) = StandbyChecks(world.clock).findings(world.snapshot, world.reports, now=world.now)
    return only


def survives(world: SyncWorld, node_id: str) -> bool:
    world.kill(node_id)
    for _ in range(4):
        world.steps(after_seconds=40)
    return bool(world.running("db"))


def test_a_synchronous_standby_takes_over_with_all_volumes_of_its_set():
    world = in_sync("wal")
    loss = without(world, "n1")
    assert [(s.outcome, s.destinations, s.wants_redundancy) for s in loss.services] == [
        (Outcome.RESTARTS, ("n2",), True)
    ]
    assert [(item.name, item.services) for item in loss.data] == [("pg", ("db",)), ("wal", ("db",))]
    assert not loss.is_harmful
    assert survives(world, "n1")


@with_each_standby
@pytest.mark.parametrize("obstacle", ["", "resources", "logs"])
def test_the_alert_fires_exactly_if_no_failover_starts_the_service(options: dict[str, str], obstacle: str):
    world = running(db(options, *[LOGS] * (obstacle == "logs")), *[HOG] * (obstacle == "resources"))
    alert, (impact,) = finding(world), without(world, "n1").services
    assert survives(world, "n1") == (impact.outcome == Outcome.RESTARTS)
    if options != SYNC:
        world.perform(fail_over, pools=world.reports)
    assert bool(world.running("db")) == (alert is None) == (not obstacle)
    if obstacle:
        assert obstacle in alert.summary
        assert obstacle in impact.cause
        assert (alert.command, alert.remedy) == ("pyswarm why --without n1", *impact.remedies)


@pytest.mark.parametrize("options", [SYNC, ASYNC], ids=str)
@pytest.mark.parametrize("node_id", ["n1", "n2"])
@pytest.mark.parametrize("steps", range(7))
def test_the_prediction_holds_in_each_phase_of_a_move(options: dict[str, str], node_id: str, steps: int):
    world = running(db(options))
    world.apply(start_move(world.snapshot, [world.volume()], world.snapshot.node("n2"), world.now, world.new_id))
    for _ in range(steps):
        world.step()
    outcome = next((impact.outcome for impact in without(world, node_id).services), None)
    assert outcome == Outcome.UNCERTAIN or survives(world, node_id) == (outcome != Outcome.STAYS_DOWN)


def test_a_drain_depends_on_the_node_to_which_its_volume_is_moving():
    world = running(db(SYNC, constraints=("node.id!=n3",)))
    node = world.snapshot.node("n1")
    spec = replace(node.spec, availability=Availability.DRAIN)
    world.apply([Update(replace(node, spec=spec, availability_since=world.now))])
    world.apply(start_move(world.snapshot, [world.volume()], world.snapshot.node("n2"), world.now, world.new_id))
    world.step()
    assert [impact.outcome for impact in without(world, "n2").services] == [Outcome.STAYS_DOWN]
    assert without(world, "n3").services == ()


def test_the_newest_remaining_copy_is_named_with_its_time():
    world = running(db(ASYNC))
    assert without(world, "n1", "n2").data[0].is_lost
    world.apply([Update(replace(world.volume(), backups=(Backup("b1", target="offsite", created_at=5.0),)))])
    (standby,), (backup,) = without(world, "n1").data, without(world, "n1", "n2").data
    assert world.now - 60 <= standby.copied_at <= world.now
    assert "volume failover pg" in standby.remedies[0]
    assert (backup.is_lost, backup.copied_at) == (False, 5.0)


def test_a_backup_with_a_time_in_the_future_is_not_called_current():
    world = running(db({}))
    world.apply([Update(replace(world.volume(), backups=(Backup("b1", target="offsite", created_at=world.now + 9),)))])
    assert without(world, "n1").data[0].detail == "its backup lacks the latest writes"


@pytest.mark.parametrize("options", [{"backup": "off"}, {"backup": "offsite"}, {}], ids=str)
def test_the_remedy_for_a_last_copy_makes_a_backup_now(options: dict[str, str]):
    (remedy,) = without(running(db(options)), "n1").data[0].remedies
    assert "`pyswarm volume backup pg`" in remedy
    assert ("--backup TARGET" in remedy) == (options == {"backup": "off"})


def test_a_backup_that_a_restored_cluster_only_suspects_is_no_copy():
    world = running(db({"backup": "offsite"}))
    world.apply([Update(replace(world.snapshot.cluster, restored_at=1.0))])
    (item,) = without(world, "n1").data
    assert (item.is_lost, item.detail) == (True, "no complete backup is known")


def test_a_standby_that_is_catching_up_is_no_copy():
    world = SyncWorld()
    world.is_resync_slow = True
    world.create(db(SYNC))
    world.until(lambda: world.running("db"))
    world.steps()
    loss = without(world, "n1")
    assert (loss.services[0].outcome, loss.data[0].is_lost) == (Outcome.STAYS_DOWN, True)
    assert isinstance(finding(world), Unknown)


def test_a_new_leader_without_reports_neither_promises_nor_alerts():
    world = in_sync()
    world.elect()
    loss = without(world, "n1")
    assert (loss.services[0].outcome, loss.data[0].is_lost) == (Outcome.UNCERTAIN, False)
    assert isinstance(finding(world), Unknown)


def test_a_primary_blocks_only_if_it_loses_both_its_standby_and_the_quorum():
    world = in_sync()
    assert not without(world, "n2").is_harmful
    assert not without(world, "n3", voters={"n3": True}).services
    assert without(world, "n2", "n3", voters={"n3": True}).services[0].outcome == Outcome.STAYS_DOWN


def test_local_data_is_lost_and_listed_only_for_those_who_may_see_it():
    world = running(mounting(LOGS, BACKUPS))
    loss = without(world, "n1")
    assert [(item.name, item.is_lost) for item in loss.data] == [("logs", True), ("/srv/backups", True)]
    assert "standby" in loss.services[0].remedies[0]
    assert not without(world, "n1", view=Snapshot.of(*world.snapshot.nodes())).data
    assert not without(world, "n2").data
    world.apply([Create(ManagedVolume("v1", name="old", node_id="n2"))])
    assert "may have been removed" in without(world, "n2").data[0].detail


@with_each_standby
def test_a_host_path_is_doubted_until_the_standby_has_mounted_it(options: dict[str, str]):
    assert "n2 may lack host path /srv/backups" in finding(running(db(options, read_only(BACKUPS)))).summary
    assert finding(running(db(options, read_only(BACKUPS)), mounting(BACKUPS, name="writer", on="n2"))) is None
    assert finding(running(db(options, replace(BACKUPS, create_source=True), labels=FAILS_OVER))) is None


@with_each_standby
def test_a_written_host_path_blocks_the_standby_and_the_alert_names_the_key(options: dict[str, str]):
    alert = finding(running(db(options, BACKUPS)))
    assert "may still write it on node n1" in alert.summary
    assert "--failover always db" in alert.remedy


@pytest.mark.parametrize(
    "path", ["/srv/{{.Task.Slot}}", "/tmp/files", "/dev/ttyUSB0", "/run/app.sock", "/etc/localtime", "/run/docker.sock"]
)
def test_only_the_paths_that_every_node_has_are_taken_for_granted(path: str):
    (impact,) = without(running(mounting(replace(BACKUPS, source=path, read_only=True))), "n1").services
    assert impact.outcome == (Outcome.RESTARTS if path in ("/etc/localtime", "/run/docker.sock") else Outcome.UNCERTAIN)


def test_a_folder_that_up_has_created_keeps_the_database_down():
    world = running(db(SYNC, read_only(BACKUPS)))
    service, (task,) = world.service("db"), world.running("db")
    labels = {PROJECT_LABEL: "shop", STACK_LABEL: "shop", FOLDER_LABEL + BACKUPS.source: TO_CREATE}
    status = replace(task.status, folders=(HostFolder(BACKUPS.source, FolderState.FILLED, is_created=True),))
    world.apply(
        [Update(replace(service, spec=replace(service.spec, labels=labels))), Update(replace(task, status=status))]
    )
    world.settle()
    (impact,) = without(world, "n1").services
    assert (impact.outcome, impact.cause) == (Outcome.STAYS_DOWN, "node n2 lacks host path /srv/backups")


@pytest.mark.parametrize("options", [{"device": ":/x", "o": "rw,addr=n3"}, {"device": "n3:/x"}, {"device": "//n3/x"}])
def test_a_service_depends_on_the_node_that_exports_its_volume(options: dict[str, str]):
    mount = replace(LOGS, volume=VolumeSpec("local", options={"type": "nfs", **options}))
    world = running(mounting(mount, labels=FAILS_OVER))
    assert [without(world, id).services[0].outcome for id in ("n1", "n3")] == [Outcome.RESTARTS, Outcome.STAYS_DOWN]


@pytest.mark.parametrize(
    ("holders", "replicas", "outcome"),
    [(("n1",), 1, Outcome.UNCERTAIN), (("n1", "n3"), 1, Outcome.RESTARTS), (("n1",), 2, Outcome.KEEPS_SERVING)],
)
def test_an_image_is_lost_with_its_last_holder_and_task(holders: tuple[str, ...], replicas: int, outcome: Outcome):
    world = running(a_service_spec("db", image=f"app:1@{DIGEST}", replicas=replicas))
    image = ClusterImage(
        f"app:1@{DIGEST}", name="app:1", digest=DIGEST, keepers=holders, holders=holders, built_on="n1"
    )
    world.apply([Create(image)])
    loss = without(world, "n1")
    assert loss.services[0].outcome == outcome
    assert [(item.name, item.is_lost) for item in loss.data] == [("app:1", True)] * (outcome is Outcome.UNCERTAIN)


def test_a_drain_moves_cluster_volumes_and_leaves_other_data_behind():
    def drained(spec: ServiceSpec) -> NodeLoss:
        world = running(spec)
        return without(world, specs={"n1": replace(world.snapshot.node("n1").spec, availability=Availability.DRAIN)})

    assert {drained(db(options)).services[0].outcome for options in ({}, SYNC, ASYNC)} == {Outcome.RESTARTS}
    assert "volume move logs --to" in drained(mounting(LOGS)).services[0].remedies[0]
    (impact,) = drained(mounting(BACKUPS)).services
    assert (impact.outcome, "may lack host path /srv/backups" in impact.cause) == (Outcome.UNCERTAIN, True)
    assert "--failover always" in impact.remedies[-1]


def test_a_volume_on_the_only_manager_cannot_fail_over():
    world = running(db(ASYNC))
    world.apply([Update(replace(world.snapshot.node("n1"), role=Role.MANAGER))])
    assert "node promote" in finding(world).remedy


@pytest.mark.parametrize("options", [SYNC, ASYNC], ids=str)
@pytest.mark.parametrize("name", ["db", "hog"])
@pytest.mark.parametrize("is_blocked", [False, True])
def test_an_update_neither_begins_nor_ends_the_alert(options: dict[str, str], name: str, is_blocked: bool):
    world = running(db(options), HOG if is_blocked else a_service_spec("hog", constraints=("node.id==n2",)))
    spec, expected = world.service(name).spec, Alert if is_blocked else type(None)
    world.update(replace(spec, task_template=replace(spec.task_template, force_update=1)))
    for _ in range(20):
        world.step()
        assert isinstance(finding(world), expected | Unknown)
    assert world.service(name).update_status.state is UpdateState.COMPLETED
    assert isinstance(finding(world), expected)


@pytest.mark.parametrize("change", [{"labels": {"a": "b"}}, {"constraints": ("node.id!=n3",)}], ids=str)
def test_a_change_that_keeps_the_task_raises_no_alert(change: dict[str, Any]):
    world = running(db(SYNC))
    world.update(db(SYNC, **change))
    for _ in range(3):
        world.steps()
    assert finding(world) is None


def test_the_alert_ends_with_its_service_and_needs_a_standby():
    world = running(db(SYNC), HOG)
    world.scale("db", 0)
    world.steps()
    assert finding(world) is None
    world = running(db({}, LOGS))
    assert not list(StandbyChecks(world.clock).findings(world.snapshot, world.reports, now=world.now))


def test_slow_predictions_take_turns_and_pause():
    world = running(db(SYNC), replace(database("other", **SYNC), name="other"))
    clock = SimpleNamespace(monotonic=count(step=0.05).__next__)
    checks = StandbyChecks(clock)

    def unchecked() -> int:
        return sum(map(bool, checks.findings(world.snapshot, world.reports, now=world.now)))

    assert [unchecked(), unchecked()] == [1, 1]
    clock.monotonic = count(1000, step=0.05).__next__
    assert unchecked() == 0
    clock.monotonic = count(2000, step=10).__next__
    assert unchecked() == 1, "a prediction that times out decides nothing"


async def test_the_leader_raises_the_alert_after_five_minutes():
    world, leader = running(db(SYNC, LOGS)), AlertWorld()
    leader.put(
        *world.snapshot.nodes(),
        world.volume(),
        world.service("db"),
        *world.snapshot.revisions(),
        *world.tasks("db"),
        *world.snapshot.all(DataLocation),
    )
    leader.pools.by_node = world.reports.by_node
    assert "VolumeStandbyBlocked" not in await leader.run(240)
    assert "VolumeStandbyBlocked" in await leader.run(120)
