"""The copies that `down --volumes` retains: which stay, where they are restored, and who may do that."""

import random
from itertools import count

import pytest
from lib.specs.builders import a_location, a_node
from msgspec.structs import replace

from pyswarm.cli.library.projects.volume_names import data_volume_name
from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.common.rules.storage.folder_volumes import COPY_DAYS, is_folder_volume
from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.features.alerts.predicates.volumes import volume_alerts
from pyswarm.manager.features.volumes.api.volumes import plan_restore, visible_operation
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.jobs import jobs_on
from pyswarm.manager.features.volumes.local import folder_copies as rules
from pyswarm.manager.features.volumes.local.folder_copies import DAY_SECONDS
from pyswarm.manager.features.volumes.results import apply_result
from pyswarm.manager.features.volumes.transitions import advance
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import NotFound, PermissionDenied
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import (
    Backup,
    BackupPolicy,
    ClusterVolume,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    VolumeOperation,
)
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob, VolumeJobResult
from pyswarm.proto.v1.volumes_pb2 import RestoreVolumeRequest

NAME = "shop_dir.uploads"
OPERATOR = Rights(UserRole.OPERATOR, Scope(("shop",)))
STRANGER = Rights(UserRole.OPERATOR, Scope(("bank",)))
MONTH_SECONDS = COPY_DAYS * DAY_SECONDS


class Records:
    def __init__(self) -> None:
        nodes = map(a_node, ("n1", "n2"))
        self.snapshot = Snapshot.of(
            *(replace(n, description=replace(n.description, features=(VOLUME_JOBS,))) for n in nodes)
        )
        self.now = 1000.0
        self._ids = count()

    @property
    def volume(self) -> ManagedVolume:
        (volume,) = self.snapshot.all(ManagedVolume)
        return volume

    def apply(self, *changes: Change) -> None:
        self.snapshot = self.snapshot.with_changes(changes, version=self.snapshot.version + 1)

    def up(self, node: str, slot: int = 1) -> None:
        self.apply(Create(a_location(NAME, node, service="shop_web", slot=slot)))

    def down(self, used_seconds: float = 60, size_bytes: int = 1, *, name: str = NAME, node: str = "n1") -> str:
        created_at, self.now = self.now, self.now + used_seconds
        copy = rules.new_folder_copy(self.snapshot, name, node, volume_created_at=created_at, now=self.now)
        self.apply(*rules.record_copy(self.snapshot, name, replace(copy, size_bytes=size_bytes)).changes)
        return copy.id

    def retained_after(self, seconds: float = 0) -> set[str]:
        self.now += seconds
        self.apply(*rules.expire_folder_copies(self.snapshot, now=self.now).changes)
        self.finish("n1", VolumeJob.DISCARD)
        return {copy.id for volume in self.snapshot.all(ManagedVolume) for copy in rules.folder_copies(volume)}

    def finish(self, node: str, action: int) -> None:
        for job in (job for job in jobs_on(self.snapshot, node) if job.action == action):
            result = VolumeJobResult(job_id=job.id, volumes=[{"name": NAME}])
            self.apply(*apply_result(self.snapshot, node, result, now=self.now).changes)

    def hand_over(self) -> None:
        for volume in self.snapshot.all(ManagedVolume):
            self.apply(*rules.hand_over_copies(self.snapshot, volume.id, now=self.now).changes)

    def restore(self, id: str, rights: Rights = OPERATOR, name: str = NAME, **options: str) -> VolumeOperation:
        request = RestoreVolumeRequest(volume={"name": name, "node": "n1"}, id=id, **options)
        _, plan = plan_restore(self.snapshot, rights, request, now=self.now, new_id=lambda: f"id{next(self._ids)}")
        self.apply(*plan.changes)
        return plan.changes[-1].object


@pytest.fixture
def records() -> Records:
    return Records()


def test_the_volume_of_any_path_is_recognized_but_no_ordinary_name() -> None:
    paths = ("a", "a/b.db", "../../a", "~/a", "/srv/a", "föto", "x" * 200)
    names = [data_volume_name("shop", path, is_file=is_file) for path in paths for is_file in (False, True)]
    names += [data_volume_name("shop", path, is_file=False) for path in (".", "..", "~")]
    others = ["shop_file", "shop_file-storage", "shop_directus", "shop_dir-cache", "shop_upload_dir", "bank_dir"]
    assert [name for name in (*names, *others) if is_folder_volume(name, stack="shop")] == names


@pytest.mark.parametrize("seed", range(3))
def test_a_loop_leaves_six_copies_and_displaces_no_valuable_one(records: Records, seed: int) -> None:
    rng, valuable, looped = random.Random(seed), {records.down(1)}, []
    for used_seconds, size_bytes in rng.sample([(DAY_SECONDS, 1), (7200, 1), (1, 10_000)], 3):
        valuable.add(records.down(used_seconds, size_bytes))
        for _ in range(20):
            looped.append(records.down(rng.uniform(10, 600), rng.randrange(1000)))
            assert valuable <= records.retained_after()
    assert {copy.id for copy in records.volume.copies} == {*valuable, *looped[-2:]}


def test_a_node_keeps_only_so_many_copies_of_short_lived_stacks(records: Records, monkeypatch) -> None:
    monkeypatch.setattr(rules, "BRIEF_COPIES_MAX", 2)
    ids = [records.down(seconds, name=f"ci{seconds}_dir") for seconds in (0, DAY_SECONDS, 40, 30, 20, 10)]
    assert records.retained_after(60) == set(ids)
    assert records.retained_after(rules.GRACE_SECONDS) == set(ids[:4])


def test_a_moved_volume_counts_as_used_since_its_record_was_made(records: Records) -> None:
    records.apply(Create(ManagedVolume("v1", created_at=400.0, name=NAME, node_id="n1", relocated_at=900.0)))
    records.down(60)
    assert records.volume.copies[0].used_seconds == 660


def test_a_copy_expires_with_its_record(records: Records) -> None:
    id = records.down()
    assert records.retained_after(MONTH_SECONDS - 1) == {id}
    assert (records.retained_after(1), records.snapshot.count("volume")) == (set(), 0)


def test_copies_of_moves_and_of_cluster_volumes_are_left_alone(records: Records) -> None:
    records.down()
    moved = replace(records.volume, copies=(replace(records.volume.copies[0], expires_at=0.0),))
    for volume in (moved, replace(records.volume, cluster=ClusterVolume())):
        assert not rules.expire_folder_copies(Snapshot.of(volume), now=2 * MONTH_SECONDS).changes


@pytest.mark.parametrize("new_name", ["", "rescued"])
def test_a_copy_neither_expires_nor_changes_records_while_it_is_restored(records: Records, new_name: str) -> None:
    id = records.down()
    records.up("n2")
    records.restore(id, UNRESTRICTED, new_name=new_name)
    records.hand_over()
    assert records.retained_after(MONTH_SECONDS) == {id}
    assert [volume.node_id for volume in records.snapshot.all(ManagedVolume) if volume.copies] == ["n1"]


@pytest.mark.parametrize(("is_up", "is_lost"), [(True, True), (True, False), (False, True)])
def test_a_copy_outlives_its_time_only_while_its_successor_is_lost(records: Records, is_up, is_lost) -> None:
    records.down()
    if is_up:
        records.up("n2")
        records.hand_over()
    if is_lost:
        records.apply(Delete("node", records.volume.node_id))
    assert not list(volume_alerts(records.snapshot, PoolReports(), now=records.now))  # no service needs it
    assert bool(records.retained_after(MONTH_SECONDS)) == (is_up and is_lost)


def test_copies_follow_the_only_successor_unless_their_record_has_backups(records: Records) -> None:
    ids = {records.down(node=node) for node in ("n1", "n2") * 4}
    records.up("n2")
    records.hand_over()
    assert (records.volume.node_id, records.retained_after()) == ("n2", ids)
    records.apply(
        Delete("location", a_location(NAME, "n2").id), Update(replace(records.volume, backups=(Backup("b1"),)))
    )
    records.up("n1")
    records.hand_over()
    assert records.volume.node_id == "n2"


@pytest.mark.parametrize("nodes", [[], ["n1"], ["n1", "n2"]])
def test_a_copy_is_restored_on_its_node_unless_the_folder_is_elsewhere(records: Records, nodes: list[str]) -> None:
    id = records.down()
    for slot, node in enumerate(nodes, start=1):
        records.up(node, slot)
    records.restore(id[:12])
    assert [(job.action, job.volumes[0].source_copy_id) for job in jobs_on(records.snapshot, "n1")] == [
        (VolumeJob.FETCH, id)
    ]


@pytest.mark.parametrize("is_sender_lost", [False, True])
def test_a_copy_is_sent_to_the_folders_new_node_before_tasks_stop(records: Records, is_sender_lost: bool) -> None:
    id = records.down()
    records.up("n2")
    operation = records.restore(id)
    (serve,), (receive,) = (jobs_on(records.snapshot, node) for node in ("n1", "n2"))
    assert (serve.action, serve.peer_node_id, serve.volumes[0].source_copy_id) == (VolumeJob.SERVE, "n2", id)
    assert (receive.action, receive.peer_node_id) == (VolumeJob.RECEIVE, "n1")
    if is_sender_lost:
        records.apply(Delete("node", "n1"))
        records.apply(*advance(records.snapshot, operation.id, leading_since=0, now=records.now).changes)
    records.finish("n2", VolumeJob.RECEIVE)
    phase = visible_operation(records.snapshot, OPERATOR, operation.id).phase
    assert phase is (OperationPhase.FAILED if is_sender_lost else OperationPhase.STOPPING)
    with pytest.raises(NotFound):
        visible_operation(records.snapshot, STRANGER, operation.id)


@pytest.mark.parametrize(
    "options",
    [
        {"rights": STRANGER},
        {"name": "shop_db"},
        {"name": "shop_backup_dir"},
        {"new_name": "shop_dir"},
        {"to_node": "n1"},
        {"id": ""},
    ],
)
def test_an_operator_restores_only_a_copy_of_an_own_folder_in_place(records: Records, options) -> None:
    id = records.down(name=options.get("name", NAME))
    with pytest.raises(PermissionDenied, match="only an admin"):
        records.restore(**{"id": id, **options})


def test_an_operators_plan_may_do_nothing_else_to_a_folders_volume(records: Records) -> None:
    operation = replace(records.restore(records.down()), id="another")
    volume, (part,) = records.volume, operation.volumes
    volume = replace(volume, relocated_at=1.0)
    pooled = ManagedVolume("v3", name="shop_dir.pooled", cluster=ClusterVolume(labels={STACK_LABEL: "shop"}))
    records.apply(Update(volume), Create(pooled))
    volume, pooled = (records.snapshot.find(ManagedVolume, id) for id in (volume.id, "v3"))
    for rights in (OPERATOR, Rights(UserRole.OPERATOR)):
        authorize(rights, records.snapshot, [Update(volume), Create(operation), Delete("home", "removed")])
    for change in (
        Create(replace(operation, kind=OperationKind.MOVE)),
        Create(replace(operation, target="offsite")),
        Create(replace(operation, destination_node_id="n2")),
        Create(replace(operation, volumes=(replace(part, volume_id="v9"),))),
        Update(pooled),
        Create(ManagedVolume("v2", name="bank_dir", node_id="n1")),
        Create(ManagedVolume("v2", name=NAME, node_id="n2", relocated_at=1.0)),
        Update(replace(volume, policy=BackupPolicy("offsite"))),
    ):
        with pytest.raises(PermissionDenied):
            authorize(OPERATOR, records.snapshot, [Update(volume), change])


def test_an_admin_restores_a_copy_of_any_volume(records: Records) -> None:
    assert records.restore(records.down(name="db"), UNRESTRICTED, name="db").kind is OperationKind.RESTORE


def test_a_copy_is_found_by_its_id_until_it_expires(records: Records) -> None:
    id = records.down()
    assert [bool(rules.find_folder_copy(records.snapshot, NAME, text)) for text in (id, "", "-")] == [
        True,
        False,
        False,
    ]
    assert rules.unconfirmed_copy(records.snapshot, NAME, "n1") is None
    assert not rules.expire_folder_copies(records.snapshot, now=records.now).changes
    records.apply(*rules.expire_folder_copies(records.snapshot, now=2 * MONTH_SECONDS).changes)
    assert rules.find_folder_copy(records.snapshot, NAME, id) is None
    records.up("n2")
    assert not any(rules.hand_over_copies(records.snapshot, id, now=0).changes for id in (records.volume.id, "removed"))


def test_an_expired_copy_takes_no_place_and_waits_for_no_other_volume(records: Records) -> None:
    records.down()
    ids = {records.down() for _ in range(6)} | {other := records.down(name="shop_dir")}
    records.restore(other, name="shop_dir")
    assert records.retained_after(MONTH_SECONDS - 7 * 60) == ids


def test_a_cluster_volume_of_the_same_name_gets_no_copies(records: Records) -> None:
    records.down()
    records.up("n2")
    records.apply(Create(ManagedVolume("v2", name=NAME, node_id="n2", cluster=ClusterVolume())))
    records.hand_over()
    assert records.snapshot.count("volume") == 2
