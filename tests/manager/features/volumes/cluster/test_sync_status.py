"""`standby: sync`: where it is refused, how its state is shown, and that it costs nothing unless it is used."""

import pytest
from lib.worlds.pool_world import PoolWorld, database
from lib.worlds.sync_world import SYNC, SyncWorld, in_sync
from msgspec.structs import replace

from pyswarm.cli.view.volumes.cluster_volumes import failover_notice, standby_summary
from pyswarm.common.docker_api.cluster_volume_json import ClusterVolumeInfo
from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES, SYNC_VOLUMES, VOLUME_JOBS
from pyswarm.common.specs.storage.cluster_volumes import cluster_option_problems
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.features.alerts.predicates.volumes import volume_alerts
from pyswarm.manager.features.volumes.cluster import takeovers
from pyswarm.manager.features.volumes.cluster.explanation import with_cluster_volume_facts
from pyswarm.manager.features.volumes.cluster.pools import GRACE_SECONDS
from pyswarm.manager.features.volumes.cluster.requests import create
from pyswarm.manager.features.volumes.cluster.sync_nodes import sync_warnings
from pyswarm.manager.features.volumes.requests import move
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.spec import Placement, ServiceSpec
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1.volume_jobs_pb2 import ArbitrationRequest, VolumeJob
from pyswarm.worker.agent import describe

OPTIONS = {"standby": "sync", "limit-bytes": "1G"}


def with_managers(*node_ids: str) -> SyncWorld:
    world = SyncWorld()
    world.apply([Update(replace(world.snapshot.node(id), role=Role.MANAGER)) for id in node_ids])
    return world


def assert_refused(world: SyncWorld, error: type[Exception], reason: str, options: dict[str, str] = OPTIONS) -> None:
    with pytest.raises(error, match=reason):
        create(world.snapshot, "pg", options=options, labels={}, now=world.now, new_id=world.new_id)
    with pytest.raises(error, match=reason):
        world.create(database("pg", **options))


def info(world: SyncWorld) -> ClusterVolumeInfo:
    return ClusterVolumeInfo(world.volume(), world.status())


def why(world: SyncWorld, name: str = "db") -> str:
    explanation = explain(world.snapshot, name, ())
    return " ".join(with_cluster_volume_facts(world.snapshot, explanation, world.now, world.reports).facts)


# -- refusals


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"standby": "sync"}, "needs limit-bytes"),
        ({"standby": "sync", "limit-bytes": "511M"}, "at least 512M"),
        ({"standby": "10s", "failover": "auto"}, "not supported without standby: sync"),
    ],
)
def test_invalid_options_are_refused(options: dict[str, str], reason: str):
    assert_refused(SyncWorld(), InvalidArgument, reason, options)


def test_two_machines_or_two_managers_are_refused_because_of_the_quorum():
    assert_refused(with_managers("n1", "n2"), FailedPrecondition, "no two nodes.*n1 .* lose their quorum")
    world = with_managers("n1")
    world.remove_node("n3")
    assert_refused(world, FailedPrecondition, "no two nodes.*n1 .* lose their quorum")


@pytest.mark.parametrize(("managers", "pair"), [(("n1",), ("n2", "n3")), (("n1", "n2", "n3"), ("n1", "n2"))])
def test_three_machines_are_enough_and_a_single_manager_takes_no_part(managers: tuple[str, ...], pair: tuple[str, str]):
    world = with_managers(*managers)
    world.create(database("pg", **SYNC))
    world.until(lambda: world.status().sync_state == "in sync")
    assert world.pair == pair


def test_nodes_without_drbd_or_with_an_older_agent_are_refused():
    world = SyncWorld()
    for node_id in ("n2", "n3"):
        world.describe(node_id, features=(CLUSTER_VOLUMES, VOLUME_JOBS))
    assert_refused(world, FailedPrecondition, "no two nodes.*n2 .* needs drbd-utils.* this version of pyswarm")


@pytest.mark.parametrize(
    ("has_btrfs", "key", "cause"),
    [(True, "key", "no DRBD module;"), (True, "", "it cannot use WireGuard;"), (False, "key", "need btrfs-progs;")],
)
def test_a_refusal_names_what_the_node_lacks(has_btrfs: bool, key: str, cause: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(describe, "supports_btrfs", lambda: has_btrfs)
    monkeypatch.setattr(describe, "sync_volume_refusal", lambda: "no DRBD module")
    world = SyncWorld()
    for node_id in ("n2", "n3"):
        world.describe(node_id, features=describe.describe_node(data_path=DataPath(public_key=key)).features)
    assert_refused(world, FailedPrecondition, cause)


def test_such_a_node_gets_neither_the_volume_nor_its_standby():
    world = in_sync()
    world.describe("n3", features=(CLUSTER_VOLUMES, VOLUME_JOBS))
    with pytest.raises(FailedPrecondition, match="needs drbd-utils"):
        world.start(move, to_node="n3")
    world.remove_node("n2")
    world.kill("n3")
    world.reconnect("n3")
    world.steps()
    assert (world.pair, world.jobs["n3"]) == (("n1", ""), ())


def test_a_volume_on_such_a_node_is_not_converted():
    world = SyncWorld()
    world.describe("n1", features=(CLUSTER_VOLUMES, VOLUME_JOBS))
    world.create(database("pg"))
    world.until(lambda: world.running("db"))
    with pytest.raises(FailedPrecondition, match="cannot be converted: its node n1") as refusal:
        world.set_options(**SYNC)
    assert "volume move" in refusal.value.remedy


# -- states


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "state"),
    [
        ("", "in sync"),
        ("behind", "catching up"),
        ("down", "one copy only"),
        ("removed", "one copy only"),
        ("disk", "one copy only"),
    ],
)
def test_the_list_why_and_the_alerts_name_the_same_state(fault: str, state: str):
    world = in_sync()
    world.drain("n3")
    if fault == "behind":
        world.is_resync_slow = True
        world.ask("n1", ArbitrationRequest.CONTINUE_ALONE)
    elif fault == "disk":
        world.fail_disk("n2").error = "its disk has failed"
    elif fault:
        world.kill("n2")
    if fault == "removed":
        world.remove_node("n2")
    world.steps()
    world.steps(after_seconds=GRACE_SECONDS)
    alerts = [each for each in volume_alerts(world.snapshot, world.reports, now=world.now) if isinstance(each, Alert)]
    assert [each.rule for each in alerts] == ["PyswarmVolumeStandbyOverdue"] * bool(fault)
    for text in (standby_summary(info(world)), why(world), *(each.cause for each in alerts)):
        assert [each for each in ("in sync", "catching up", "one copy only") if each in text] == [state]


@pytest.mark.parametrize(("demoted", "needed"), [("n3", "n1"), ("n1", "n2")])
def test_a_demotion_after_which_the_quorum_depends_on_the_pair_is_a_problem(demoted: str, needed: str):
    world = with_managers("n1", "n2", "n3")
    world.drain("n3")
    world.create(database("pg", **SYNC))
    world.until(lambda: world.running("db"))
    world.steps(after_seconds=GRACE_SECONDS)
    assert (world.pair, world.problems()) == (("n1", "n2"), "")
    world.apply([Update(replace(world.snapshot.node(demoted), role=Role.WORKER))])
    world.steps()
    for text in (world.problems(), why(world)):
        assert f"node {needed} cannot have `standby: sync`: the managers would lose their quorum" in text


def constrained(*constraints: str) -> ServiceSpec:
    spec = database("pg", **SYNC)
    return replace(spec, task_template=replace(spec.task_template, placement=Placement(constraints=constraints)))


def test_constraints_that_leave_no_standby_are_named_before_and_after_the_deploy():
    world, spec = SyncWorld(), constrained("node.id==n1")
    assert not list(sync_warnings(world.snapshot, [constrained("node.id!=n1")]))
    assert "constraints leave fewer than two nodes" in next(sync_warnings(world.snapshot, [spec]))
    world.create(spec)
    world.until(lambda: world.running("db"))
    world.steps(after_seconds=GRACE_SECONDS)
    assert "`pyswarm why SERVICE`" in world.problems()
    assert "node n2 cannot run tasks of service db" in why(world)


def test_a_deploy_that_converts_a_volume_warns_that_its_task_is_stopped():
    world, plain, sync = in_sync(), database("pg", limit_bytes="1G"), database("pg", **SYNC)
    assert not list(sync_warnings(world.snapshot, [sync]))
    assert "is copied, which loses `standby: sync`" in next(sync_warnings(world.snapshot, [plain]))
    world.update(plain)
    world.steps()
    assert not list(sync_warnings(world.snapshot, [plain]))
    assert "is copied, which gets `standby: sync`" in next(sync_warnings(world.snapshot, [sync]))


def test_why_says_that_no_node_has_room_for_the_limit():
    world = in_sync()
    world.create(replace(database("huge", standby="sync", limit_bytes="20T"), name="huge"))
    world.steps()
    assert "20TiB are needed" in why(world, "huge")


def test_a_misspelt_standby_is_answered_with_all_its_values():
    (problem,) = cluster_option_problems({"standby": "Sync"})
    assert "sync, off, or an interval" in problem.remedy


def test_why_says_what_prevents_a_failover():
    world = in_sync(failover="manual")
    assert "fail over" not in why(world)
    world.kill("n1")
    world.steps()
    assert "pg does not fail over: it has the option `failover: manual`" in why(world)


@pytest.mark.parametrize(
    ("down", "restarted", "notice"),
    [
        ("n1", "", "This fails over pg to n2, which was in sync."),
        ("n1", "n2", "n2 was in sync, but cannot confirm that it has every write."),
        ("n2", "n1", "This continues pg on n1, and keeps its standby's data as a saved copy."),
    ],
)
def test_a_failover_says_what_it_may_lose(down: str, restarted: str, notice: str):
    world = in_sync(failover="manual")
    world.kill(down)
    if restarted:
        world.boot(restarted)
    world.steps()
    assert notice in failover_notice(info(world))


def test_a_failover_says_that_a_standby_of_an_earlier_version_is_deleted():
    world = in_sync()
    world.describe("n2", features=(CLUSTER_VOLUMES, SYNC_VOLUMES, VOLUME_JOBS))
    world.kill("n2")
    world.boot("n1")
    world.steps()
    assert "deletes its standby's data" in failover_notice(info(world))


def test_a_failover_says_since_when_the_standby_is_behind():
    world = in_sync()
    world.kill("n2")
    world.steps(after_seconds=1)
    world.kill("n1")
    world.boot("n2")
    world.steps()
    assert "The standby was last in sync at " in failover_notice(info(world))
    world.restore_managers(world.snapshot)
    assert "unknown how far" in failover_notice(info(world))


# -- without the option


def test_other_volumes_cause_no_job_no_write_and_no_search_for_their_sets(monkeypatch: pytest.MonkeyPatch):
    world = PoolWorld()
    world.create(database("pg", standby="10s"))
    world.until(lambda: world.running("db"))
    world.steps()
    assert VolumeJob.SYNC not in [job.action for jobs in world.jobs.values() for job in jobs]
    assert (world.cluster.device, world.status().sync_state) == (None, "")
    world.kill("n1")
    monkeypatch.delattr(takeovers, "cluster_set")
    assert takeovers.plan_failover(world.snapshot, world.reports, now=world.now, new_id=world.new_id) == Plan()
    assert takeovers.plan_conversion(world.snapshot, now=world.now, new_id=world.new_id) == Plan()
