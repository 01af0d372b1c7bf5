"""Each condition under which the managers delete a copy, a replica or a volume's record, one case at a time."""

from contextlib import AbstractContextManager, nullcontext
from typing import Any

import pytest
from lib.specs.builders import a_location, a_node, a_revision, a_service, a_task
from lib.worlds.volume_world import mounting
from msgspec.structs import replace

from pyswarm.manager.core.volumes.data_sources import DataSource, SourceKind
from pyswarm.manager.features.volumes import jobs, requests, transitions
from pyswarm.manager.features.volumes.cluster import requests as cluster_requests
from pyswarm.manager.features.volumes.cluster.arbitration import arbitrate, with_confirmation
from pyswarm.manager.features.volumes.cluster.housekeeping import maintain_volume
from pyswarm.manager.features.volumes.cluster.jobs import pool_jobs
from pyswarm.manager.features.volumes.cluster.pools import GRACE_SECONDS, PoolReports, PoolState
from pyswarm.manager.features.volumes.cluster.snapshots import expired_snapshots
from pyswarm.manager.store.changes import Delete, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.spec import Mount, VolumeSpec
from pyswarm.proto.model.states import MountType, NodeState
from pyswarm.proto.model.volumes import (
    BackupPolicy,
    ClusterVolume,
    CopyState,
    JobRetry,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    OperationVolume,
    PendingJob,
    PoolAction,
    SyncDevice,
    VolumeCopy,
    VolumeOperation,
    VolumeSnapshot,
)
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

NOW = 1000.0
LOCAL = ManagedVolume("v1", version=5, name="data", node_id="n1", node_name="n1")
COPY = VolumeCopy("old", node_id="n2", node_name="n2", state=CopyState.RETAINED)
MOVE = VolumeOperation(
    "op",
    kind=OperationKind.MOVE,
    phase=OperationPhase.COPYING,
    volumes=(OperationVolume("v1", "data"),),
    source_node_id="n1",
    destination_node_id="n2",
)
DATABASE = a_service("db", spec=mounting(Mount(MountType.VOLUME, "data", "/data"), on="n1"))
DATABASE_WITH_DATA = [DATABASE, a_revision(DATABASE), a_location("data")]


def snapshot_of(*objects: Any, down: str = "") -> Snapshot:
    nodes = (a_node(id, state=NodeState.DOWN if id == down else NodeState.READY) for id in ("n1", "n2", "n3"))
    return Snapshot.of(*nodes, *objects)


def in_pool(*copies: VolumeCopy, **fields: Any) -> ManagedVolume:
    return replace(LOCAL, copies=copies, cluster=ClusterVolume(**{"copy_id": "c1", "epoch": 2} | fields))


def pools_with(primary: Any = (), standby: Any = (), *, received_at: float = NOW, **of_standby: Any) -> PoolReports:
    """The primary n1 and the standby n2 have just reported the volume, with these fields changed."""
    pools = PoolReports()
    for node_id, fields in (
        ("n1", {"copy_ids": ["c1"], **dict(primary)}),
        ("n2", {"standby_epoch": 2, **dict(standby)}),
    ):
        pools.by_node[node_id] = PoolState(
            {"v1": pb.PoolVolumeReport(volume_id="v1", **fields)}, 0, "", received_at, 9, 9
        )
    pools.by_node["n2"] = pools.by_node["n2"]._replace(**of_standby)
    return pools


def maintained(volume: ManagedVolume, pools: PoolReports, *, down: str = "") -> ManagedVolume:
    changes = maintain_volume(snapshot_of(volume, down=down), "v1", pools, now=NOW).changes
    return changes[0].object if changes else volume


def refusal(message: str) -> AbstractContextManager[Any]:
    return pytest.raises(SwarmError, match=message) if message else nullcontext()


@pytest.mark.parametrize(
    ("pools", "is_discarded"),
    [
        (pools_with(), True),
        (PoolReports(), False),
        (pools_with({"is_incomplete": True}), False),
        (pools_with({"copy_ids": ["other"]}), False),
        (pools_with(received_at=NOW - GRACE_SECONDS), False),
    ],
)
def test_a_copy_expires_only_after_a_recent_report_of_the_active_one(pools: PoolReports, is_discarded: bool) -> None:
    (copy,) = maintained(in_pool(replace(COPY, expires_at=1.0)), pools).copies
    assert (copy.state is CopyState.DISCARDING) == is_discarded


def test_of_the_copies_that_moves_have_left_only_the_newest_is_kept() -> None:
    first, newest = (replace(COPY, id=id, expires_at=NOW + 1) for id in ("first", "newest"))
    retiring = replace(first, id="retiring", state=CopyState.RETIRING)
    copies = maintained(in_pool(COPY, retiring, first, newest), pools_with()).copies
    assert [copy.id for copy in copies if copy.state is CopyState.DISCARDING] == ["first"]


STANDBY = {"options": {"standby": "1m"}, "standby_node_id": "n2"}
SYNC = {"device": SyncDevice("d1", is_in_sync=True, standby_node_id="n2"), "standby_node_id": "n2"}


@pytest.mark.parametrize(
    ("fields", "pools", "down", "dropped"),
    [
        ({}, pools_with(), "", ["n3"]),
        ({"replica_node_ids": ("n1",)}, pools_with(), "", []),
        (STANDBY, pools_with(standby={"standby_age_seconds": 5}), "", ["n3"]),
        (STANDBY, pools_with(standby={"standby_epoch": 1}), "", []),
        (STANDBY, pools_with(previous_version=4), "", []),
        (STANDBY, pools_with(), "n2", []),
        (SYNC, pools_with(), "", ["n3"]),
        (SYNC, pools_with(standby={"standby_age_seconds": 5}), "", ["n3", "n2"]),
        (SYNC | {"device": SyncDevice("d1")}, pools_with(), "", []),
    ],
)
def test_old_replicas_are_dropped_only_once_the_standby_is_up_to_date(fields, pools, down, dropped) -> None:
    volume = maintained(in_pool(**{"replica_node_ids": ("n3",)} | fields), pools, down=down)
    assert [job.node_id for job in volume.cluster.pending_jobs] == dropped


@pytest.mark.parametrize(
    ("action", "fields", "operations", "may_run"),
    [
        (PoolAction.DROP_REPLICA, {}, [], True),
        (PoolAction.DROP_REPLICA, {}, [MOVE], False),
        (PoolAction.DROP_REPLICA, {"is_missing": True}, [], False),
        (PoolAction.CONFIGURE, {}, [], True),
        (PoolAction.CONFIGURE, {}, [MOVE], False),
        (PoolAction.CONFIGURE, {}, [replace(MOVE, kind=OperationKind.BACKUP, phase=OperationPhase.RUNNING)], True),
        (PoolAction.CONFIGURE, {"is_missing": True}, [], False),
        (PoolAction.DESTROY, {"is_removing": True}, [], True),
    ],
)
def test_a_job_waits_while_the_data_that_it_changes_may_be_needed(action, fields, operations, may_run: bool) -> None:
    delayed = PendingJob("delayed", action, retry=JobRetry(not_before=NOW))
    volume = in_pool(pending_jobs=(PendingJob("due", action), delayed), **fields)
    snapshot = snapshot_of(volume, *operations)
    assert [len([*pool_jobs(snapshot, volume, node_id)]) for node_id in ("n1", "n2")] == [may_run, 0]


@pytest.mark.parametrize(
    ("schedule", "reported", "expired"), [("@hourly", "ab", ["a"]), ("@hourly", "a", []), ("", "ab", [])]
)
def test_snapshots_expire_only_with_a_schedule_and_while_the_primary_has_all(schedule, reported, expired) -> None:
    snapshots = tuple(VolumeSnapshot(id, created_at=at, is_scheduled=True) for at, id in enumerate("ab"))
    options = {"snapshot-keep": "last=1"} | ({"snapshot-schedule": schedule} if schedule else {})
    assert [each.id for each in expired_snapshots(in_pool(options=options, snapshots=snapshots), reported)] == expired


UNCONFIRMED = {"device": SyncDevice("d1", is_unconfirmed=True), "standby_node_id": "n2"}


@pytest.mark.parametrize(
    ("fields", "pools", "is_confirmed"),
    [
        ({}, pools_with(), True),
        ({"standby_node_id": "removed"}, pools_with(), True),
        ({"standby_node_id": "n3"}, pools_with(), False),
        ({"conflict": "a later epoch"}, pools_with(), False),
        ({}, pools_with(error="no pool"), False),
        ({}, pools_with(previous_version=4), False),
    ],
)
def test_restored_managers_trust_a_pair_only_after_both_have_reported(fields, pools, is_confirmed: bool) -> None:
    volume = in_pool(**UNCONFIRMED | fields)
    assert with_confirmation(snapshot_of(volume), volume, pools).cluster.device.is_unconfirmed != is_confirmed


@pytest.mark.parametrize(("down", "message"), [("", "n3 has not yet reported"), ("n3", "")])
def test_restored_managers_wait_with_a_failover_only_for_nodes_that_are_up(down: str, message: str) -> None:
    volume = in_pool(**UNCONFIRMED | {"standby_node_id": "n3"})
    with refusal(message):
        cluster_requests._check_pair_has_reported(snapshot_of(volume, down=down), [volume], pools_with())


@pytest.mark.parametrize("volumes", [[], [LOCAL], [in_pool()]])
def test_only_a_volume_with_a_device_is_arbitrated(volumes: list[ManagedVolume]) -> None:
    with pytest.raises(FailedPrecondition, match="no synchronous standby"):
        arbitrate(snapshot_of(*volumes), "n1", pb.ArbitrationRequest(volume_id="v1", epoch=2), now=NOW)


@pytest.mark.parametrize("is_in_sync", [False, True])
def test_only_leaving_the_synchronized_state_records_when_the_standby_was_current(is_in_sync: bool) -> None:
    def plan(kind: Any) -> Plan:
        snapshot = snapshot_of(in_pool(device=SyncDevice("d1", is_in_sync=is_in_sync)))
        return arbitrate(snapshot, "n1", pb.ArbitrationRequest(volume_id="v1", epoch=2, kind=kind), now=NOW)

    assert plan(pb.ArbitrationRequest.CONTINUE_ALONE).changes[0].object.cluster.replicated_at == NOW * is_in_sync
    assert bool(plan(pb.ArbitrationRequest.IN_SYNC).changes) != is_in_sync


def test_a_repeated_removal_changes_nothing_and_a_volume_without_data_goes_at_once() -> None:
    removing, new = in_pool(is_removing=True), replace(in_pool(epoch=0, copy_id=""), node_id="")
    assert cluster_requests.remove(snapshot_of(removing), removing) == Plan()
    assert cluster_requests.remove(snapshot_of(new), new).changes == (Delete("volume", "v1", 5),)


def test_a_volume_that_another_volumes_restore_reads_is_not_removed() -> None:
    reading = OperationVolume("v2", "clone", source_volume_id="v1")
    restore = replace(MOVE, kind=OperationKind.RESTORE, phase=OperationPhase.FETCHING, volumes=(reading,))
    with pytest.raises(FailedPrecondition, match="operation op"):
        cluster_requests.remove(snapshot_of(in_pool(), restore), in_pool())


@pytest.mark.parametrize(
    ("volume", "others", "message"),
    [
        (LOCAL, DATABASE_WITH_DATA, ""),
        (in_pool(), [], "cannot exist without its record"),
        (LOCAL, [MOVE], "is in progress"),
        (replace(LOCAL, copies=(COPY,)), [], "has saved copies"),
        (replace(LOCAL, sealed_by="op"), [], "usable again"),
        (replace(LOCAL, sealed_by="op", node_id="removed"), [], ""),
        (replace(LOCAL, policy=BackupPolicy(is_from_labels=True)), [], "has the label"),
        (replace(LOCAL, policy=BackupPolicy(is_from_labels=True), node_id="removed"), [], ""),
        (replace(LOCAL, former_node_ids=("n2",)), DATABASE_WITH_DATA, "needs the record"),
        (replace(LOCAL, former_node_ids=("n2",)), [], ""),
    ],
)
def test_a_record_is_forgotten_only_if_nothing_depends_on_it(volume: ManagedVolume, others, message: str) -> None:
    with refusal(message):
        assert requests.forget(snapshot_of(volume, *others), volume).changes == (Delete("volume", "v1", 5),)


def test_a_volume_without_a_record_cannot_be_forgotten() -> None:
    with refusal("no backups, policy or copies"):
        requests.forget(snapshot_of(), LOCAL)


@pytest.mark.parametrize(
    ("id", "message"),
    [("old", ""), ("lost", ""), ("", "has no saved copy"), ("o", "ambiguous"), ("out", "has yet to take")],
)
def test_a_discard_takes_exactly_one_copy_that_is_out_of_use(id: str, message: str) -> None:
    retiring = replace(COPY, id="out", state=CopyState.RETIRING)
    volume = replace(LOCAL, copies=(COPY, retiring, replace(retiring, id="lost", node_id="removed")))
    with refusal(message):
        (update,) = requests.discard(snapshot_of(volume), volume, id).changes
        assert [copy.id for copy in update.object.copies if copy.state is CopyState.DISCARDING] == [id]


def test_of_a_removed_nodes_copies_only_the_discarded_ones_are_forgotten() -> None:
    states = [("removed", CopyState.RETAINED), ("n2", CopyState.DISCARDING), ("removed", CopyState.DISCARDING)]
    copies = tuple(replace(COPY, node_id=node_id, state=state) for node_id, state in states)
    (update,) = transitions.clean_up_volume(snapshot_of(replace(LOCAL, copies=copies)), "v1", now=NOW).changes
    assert update.object.copies == copies[:2]
    assert transitions.clean_up_volume(snapshot_of(), "v1", now=NOW) == Plan()


def test_a_failed_cleanup_is_tried_again_when_it_is_due() -> None:
    volume = replace(LOCAL, copies=(replace(COPY, retry=JobRetry(not_before=NOW + 5)),))
    assert transitions.clean_up_volume(snapshot_of(volume), "v1", now=NOW) == Plan(recheck_at=NOW + 5)


@pytest.mark.parametrize(
    ("record", "message"),
    [
        (replace(LOCAL, id="v2", node_id="n2"), "has another volume named data"),
        (replace(LOCAL, id="v2", node_id="n3"), None),
        (replace(LOCAL, node_id="n2"), None),
        (replace(LOCAL, copies=(replace(COPY, state=CopyState.RETIRING),)), "has yet to take its earlier copy"),
        (replace(LOCAL, copies=(replace(COPY, state=CopyState.RETIRING, node_id="n3"),)), None),
        (replace(LOCAL, copies=(COPY,)), None),
    ],
)
def test_a_move_does_not_take_a_name_that_is_in_use_on_its_destination(record: ManagedVolume, message) -> None:
    conflict = transitions.destination_conflict(snapshot_of(record), MOVE)
    assert message in conflict[0] if message else conflict is None


@pytest.mark.parametrize(("copy_device", "device"), [("d1", "d1"), ("", "")])
def test_a_copy_is_discarded_in_the_device_only_if_it_is_there(copy_device: str, device: str) -> None:
    copy = replace(COPY, state=CopyState.DISCARDING, device_id=copy_device)
    (entry,) = jobs._cleanup_message(
        jobs.CleanupJob("job", pb.VolumeJob.DISCARD, in_pool(copy, COPY, **SYNC), copy)
    ).volumes
    assert (entry.copy_id, entry.pool.device_id, entry.replaced_copy_id) == ("old", device, "")


SLOTS = a_service(
    "db", spec=mounting(Mount(MountType.VOLUME, "data-{{.Task.Slot}}", "/data", volume=VolumeSpec("cluster")))
)
STOPPING = [a_revision(DATABASE), a_task(service=DATABASE, node="n1")]


@pytest.mark.parametrize(
    ("name", "others", "down", "message"),
    [
        ("data", STOPPING, "", "when the task has stopped"),
        ("data", STOPPING, "n1", ""),
        ("data", [MOVE], "", "is in progress"),
        ("data-1", [SLOTS], "", "in use by service db"),
        ("data-2", [SLOTS], "", ""),
    ],
)
def test_a_cluster_volume_is_removed_only_if_nothing_can_still_use_it(
    name: str, others, down: str, message: str
) -> None:
    volume = replace(in_pool(), name=name)
    with refusal(message):
        assert cluster_requests.remove(snapshot_of(volume, *others, down=down), volume).changes


@pytest.mark.parametrize("kind", [SourceKind.COPY, SourceKind.BACKUP])
def test_a_newer_copy_stops_a_failover_and_a_newer_backup_does_not(monkeypatch, kind: SourceKind) -> None:
    sources = [
        DataSource(kind, NOW, "use the newer data"),
        DataSource(SourceKind.STANDBY, NOW - 100, "use the standby"),
    ]
    monkeypatch.setattr(cluster_requests, "data_sources", lambda *_, **__: sources)
    with refusal("older than a saved copy" * (kind is SourceKind.COPY)) as refused:
        cluster_requests._check_no_newer_copy(snapshot_of(in_pool(), down="n1"), in_pool(), 100, NOW)
    assert not refused or "use the standby" not in refused.value.remedy.lower()


@pytest.mark.parametrize(("destination", "copy_id"), [("n1", "old"), ("n2", "displaced")])
def test_replaced_data_is_kept_under_the_id_of_its_node(destination: str, copy_id: str) -> None:
    volume = OperationVolume(old_copy_id="old", displaced_copy_id="displaced")
    assert jobs.replaced_copy_id(replace(MOVE, destination_node_id=destination), volume) == copy_id


@pytest.mark.parametrize(("action", "replaced"), [(pb.VolumeJob.DISCARD, "old"), (pb.VolumeJob.RETIRE, "")])
def test_only_a_discard_looks_for_the_retained_copy_of_an_interrupted_restore(action: Any, replaced: str) -> None:
    copy = replace(COPY, id="new", state=CopyState.DISCARDING)
    message = jobs._cleanup_message(
        jobs.CleanupJob("job", action, replace(LOCAL, copies=(copy, COPY), sealed_by="op"), copy)
    )
    assert (message.operation_id, message.volumes[0].replaced_copy_id) == ("", replaced)


def test_a_cluster_volume_has_snapshots_to_discard_and_no_name_on_a_node() -> None:
    with refusal("has no snapshot or saved copy"):
        requests.discard(snapshot_of(in_pool()), in_pool(), "other")
    conflict = transitions.destination_conflict(snapshot_of(in_pool(), replace(LOCAL, id="v2", node_id="n2")), MOVE)
    assert "another volume" not in str(conflict)


def test_an_operation_counts_as_a_user_of_its_volume() -> None:
    assert cluster_requests.users_of_cluster_volume(snapshot_of(in_pool(), MOVE), in_pool()) == [MOVE]
