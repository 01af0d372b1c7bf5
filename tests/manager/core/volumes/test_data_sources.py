"""What the recovery advice says about backups."""

import pytest
from lib.worlds.pool_world import database
from lib.worlds.sync_world import SyncWorld
from msgspec.structs import replace

from pyswarm.manager.core.volumes.data_sources import SourceKind, data_sources
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.volumes import Backup

BACKED_UP_AT = 5.0


@pytest.mark.parametrize(("restored_at", "may_have_newer"), [(0.0, False), (4.0, False), (6.0, True)])
def test_a_backup_from_before_the_clusters_restore_is_not_called_the_latest(restored_at: float, may_have_newer: bool):
    world = SyncWorld()
    world.create(database("pg", standby="1m"))
    world.until(lambda: world.running("db"))
    backups = (Backup("b1", target="offsite", created_at=BACKED_UP_AT),)
    world.apply([Update(replace(world.volume(), backups=backups))])
    world.apply([Update(replace(world.snapshot.cluster, restored_at=restored_at))])

    standby, backup = data_sources(world.snapshot, world.volume(), standby_at=world.now)

    assert (standby.kind, backup.kind) == (SourceKind.STANDBY, SourceKind.BACKUP)
    assert "`pyswarm volume restore pg b1`" in backup.advice
    assert ("`pyswarm volume target browse offsite pg`" in backup.advice) == may_have_newer
    assert ("the latest backup" in backup.advice) != may_have_newer
