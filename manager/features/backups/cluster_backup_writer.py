"""Write the cluster's state to one target, in the format of `pyswarm backup`, and record the outcome."""

import asyncio
import tempfile
from collections.abc import Generator
from contextlib import closing
from pathlib import Path
from weakref import WeakValueDictionary

from pyswarm.common.backup.backup_file import BackupWriter, parse_key
from pyswarm.common.backup.cluster_repository import BACKUP_FILE, BackupSource, ClusterRepository
from pyswarm.common.backup.metadata import BackupMetadata
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.common.restic.repository import parse_credentials
from pyswarm.manager.features.backups.targets import credentials_of, record_cluster_backup
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.version import VERSION

log = get_logger(__name__)

TIMEOUT_SECONDS = 600.0

_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
"""One lock per target URL. The API and the leader's loop both make backups, and retention needs exclusive access."""


def cluster_repository_lock(target: BackupTarget) -> asyncio.Lock:
    return _locks.setdefault(target.url, asyncio.Lock())


def repository_of(snapshot: Snapshot, target: BackupTarget) -> ClusterRepository:
    return ClusterRepository(target.url, key=target.key, credentials=store_credentials(snapshot, target))


def store_credentials(snapshot: Snapshot, target: BackupTarget) -> dict[str, str]:
    """Raises NotFound or InvalidArgument if the target's secret is missing or malformed."""
    data = credentials_of(snapshot, target.credentials_secret).spec.data if target.credentials_secret else b""
    return parse_credentials(data)


async def back_up_to(
    target: BackupTarget, store: Store, writer: Writer, clock: Clock, *, is_manual: bool = False
) -> None:
    """Make a backup and store its outcome. Only a failure to store the outcome is raised."""
    async with cluster_repository_lock(target):
        started_at, error = clock.now(), ""
        try:
            await _upload(target, store, started_at, is_manual=is_manual)
        except SwarmError as failure:
            error = str(failure)
            log.warning("failed to back up the cluster state", target=target.id, reason=failure.message)
        await writer.update(
            lambda snapshot: record_cluster_backup(snapshot, target, started_at=started_at, error=error)
        )


async def _upload(target: BackupTarget, store: Store, now: float, *, is_manual: bool) -> None:
    cluster = store.view.cluster
    assert cluster is not None, "a cluster with a target is initialized"
    repository = repository_of(store.view, target)
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            with tempfile.TemporaryDirectory(prefix="pyswarm-backup-", ignore_cleanup_errors=True) as directory:
                file = Path(directory, BACKUP_FILE)
                version, chunks = store.backup()
                metadata = BackupMetadata(cluster.id, version, now, VERSION)
                await asyncio.to_thread(_write_file, file, parse_key(target.key), metadata, chunks)
                await repository.upload(file.parent, BackupSource(cluster.id, target.id), is_manual=is_manual)
    except TimeoutError as error:
        raise Unavailable(
            f"the backup of the cluster state did not end within {TIMEOUT_SECONDS:g} s",
            remedy="Check that the managers can reach the target.",
        ) from error
    except OSError as error:
        raise Unavailable(
            f"failed to write the cluster state to a temporary file on the leader: {error}",
            remedy="Free some space in the leader's temporary directory.",
        ) from error
    log.info("backed up the cluster state", target=target.id, version=version)


def _write_file(path: Path, key: bytes, metadata: BackupMetadata, chunks: Generator[bytes, None, None]) -> None:
    with closing(chunks):
        file = BackupWriter(path, key, metadata)
        try:
            for chunk in chunks:
                file.add(chunk)
            file.finish()
        except BaseException:
            file.abort()
            raise
