"""The retention of the cluster's own backups, with the real restic."""

from pathlib import Path

import pytest
from lib.backup_node import KEY, weaken_key

from pyswarm.common.backup import cluster_repository
from pyswarm.common.backup.cluster_repository import BACKUP_FILE, BackupSource, ClusterRepository
from pyswarm.common.restic import retention
from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.repository import Repository, repository_password


@pytest.mark.long
async def test_only_an_automatic_backup_expires_others_and_neither_recent_nor_protected_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_repository, "KEEP", "last=1")
    url, password = str(tmp_path / "target"), repository_password(KEY, "cluster")
    restic = Restic(Repository(url, "cluster", password))
    await restic.init()
    weaken_key(Path(url, "cluster"), password)
    (tmp_path / BACKUP_FILE).write_text("state")

    async def upload(*, is_manual: bool = False) -> list[str]:
        repository = ClusterRepository(url, key=KEY, credentials={})
        await repository.upload(tmp_path, BackupSource("c1", "nas"), is_manual=is_manual)
        return [backup.id for backup in await restic.snapshots()]

    await upload()
    first, second = await upload()
    await restic.protect((await restic.find_backup(first))[0])
    monkeypatch.setattr(retention, "MINIMUM_AGE_SECONDS", 0)
    assert (await upload(is_manual=True))[:2] == [first, second]
    assert (await upload())[:-1] == [first]
