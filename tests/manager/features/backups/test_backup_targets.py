"""Backup targets with the real restic: creating one, restoring a cluster from it, and what keeps it in use."""

import math
from pathlib import Path

import pytest
from lib.managers.backups import CLOCK, NO_HOLDERS, a_backup
from lib.managers.features import rotate_payload
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.common.backup.backup_file import BackupReader, new_key, parse_key
from pyswarm.common.backup.cluster_repository import ClusterRepository
from pyswarm.manager.core.operations.payload_removal import remove_payload
from pyswarm.manager.core.operations.secret_rotation import prune_payloads
from pyswarm.manager.features.backups import targets as decide
from pyswarm.manager.features.backups.targets_servicer import BackupTargetsServicer
from pyswarm.manager.member.restore import restore
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.transition import Event
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Secret
from pyswarm.proto.model.spec import SecretSpec
from pyswarm.proto.model.volumes import BackupPolicy, BackupStatus, BackupTarget, ManagedVolume
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import backup_targets_pb2 as pb

TARGET = BackupTarget(id="offsite", url="/backups", credentials_secret="keys")


@pytest.mark.long
@pytest.mark.timeout(240)
async def test_a_cluster_is_restored_from_its_target_which_no_other_key_or_cluster_can_use(tmp_path: Path) -> None:
    options, _ = await a_backup(tmp_path)
    store, key, url = Store(), options["key"], str(tmp_path / "target")
    with BackupReader(Path(options["file"]), parse_key(key)) as file:
        objects = Store()
        objects.restore(file.metadata.version, file.chunks())
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=CLOCK, entropy=SeededEntropy(3))
    assert objects.view.cluster is not None
    await writer.write([Create(replace(objects.view.cluster, version=0, format=FORMAT))])
    servicer = BackupTargetsServicer(images=NO_HOLDERS, store=store, writer=writer, consensus=consensus, clock=CLOCK)

    created = await servicer.CreateBackupTarget(pb.CreateBackupTargetRequest(name="offsite", url=url, key=key), None)
    assert created.cluster_backup.succeeded_at
    assert key not in str(created)

    repository = ClusterRepository(url, key=key, credentials={})
    _, source = await repository.download(tmp_path / "downloaded")
    options |= {"file": str(tmp_path / "downloaded"), "target_name": source.target_name, "target_url": url}
    assert restore(NodePaths(tmp_path / "new"), options, CLOCK, SeededEntropy(4))["targets"] == ["offsite"]
    with pytest.raises(FailedPrecondition, match="another cluster"):
        await repository.check_owner("other")
    with pytest.raises(FailedPrecondition, match="another key"):
        await ClusterRepository(url, key=new_key(), credentials={}).check_owner("other", may_initialize=True)
    with pytest.raises(FailedPrecondition, match="holds no backup"):
        await ClusterRepository(str(tmp_path / "empty"), key=key, credentials={}).download(tmp_path / "nothing")


def test_a_targets_secret_can_be_rotated_but_not_removed_or_pruned() -> None:
    snapshot = Snapshot.of(TARGET, Secret(id="s1", spec=SecretSpec(name="keys", data=b"old")))
    secret = decide.credentials_of(snapshot, "keys")
    with pytest.raises(FailedPrecondition, match="in use by backup target offsite"):
        remove_payload(snapshot, secret)
    assert prune_payloads(snapshot, "secret", everything=True)[1] == ()
    plan, rotation = rotate_payload(snapshot, secret, b"new", new_id=lambda: "s2")
    assert rotation.removed == ("keys",)
    assert decide.credentials_of(snapshot.with_changes(plan.changes, version=9), "keys").spec.data == b"new"


def test_a_target_that_a_policy_uses_cannot_be_removed() -> None:
    user = ManagedVolume(id="v", name="data", policy=BackupPolicy(target="offsite"))
    with pytest.raises(FailedPrecondition, match="in use by the backup policy"):
        decide.remove_target(Snapshot.of(a_cluster(), TARGET, user), "offsite")


def test_a_restore_pauses_all_targets_and_updates_the_url_of_its_source() -> None:
    snapshot = Snapshot.of(TARGET, replace(TARGET, id="second", url="/second"))
    plan = decide.pause_targets(snapshot, source_name="offsite", source_url="/copy/")
    targets = [change.object for change in plan.changes if isinstance(change, Update)]
    assert [(t.url, t.is_paused) for t in targets if isinstance(t, BackupTarget)] == [
        ("/copy", True),
        ("/second", True),
    ]


def test_a_backup_is_due_daily_and_sooner_after_a_failure_or_a_move() -> None:
    def due_at(status: BackupStatus) -> float:
        return decide.cluster_backup_due_at(replace(TARGET, cluster_backup=status), requested_at=math.inf, now=20)

    assert due_at(BackupStatus(10, 10)) == 10 + decide.INTERVAL_SECONDS
    assert due_at(BackupStatus(10, 0, "failed")) == 10 + decide.RETRY_SECONDS
    volume = ManagedVolume(id="v", name="data", node_id="n1")
    moved, verified = replace(volume, node_id="n2"), replace(volume, verified_at=5)
    assert decide.backup_delay_seconds([Event("update", "volume", moved, volume)]) == decide.VOLUME_DELAY_SECONDS
    assert decide.backup_delay_seconds([Event("update", "volume", verified, volume)]) == math.inf
