"""Write the cluster's state to one target, in the format of `pyswarm backup`, and record the outcome.

The images that this state needs are saved first, so that the latest backup has them whenever the cluster is lost.
"""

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
from pyswarm.common.dedicated_task import unwrapping_task_group
from pyswarm.common.log import get_logger
from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.common.restic.repository import parse_credentials
from pyswarm.manager.core.operations.cluster_images import needed_images
from pyswarm.manager.features.backups.image_saver import ImageSaver, missing_images
from pyswarm.manager.features.backups.targets import credentials_of, describe_missing_images, record_cluster_backup
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.version import VERSION

log = get_logger(__name__)

TIMEOUT_SECONDS = 600.0
IMAGES_WAIT_SECONDS = 60.0
"""While images are uploaded, the state is backed up this often without them: it tells where the volumes are."""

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
    target: BackupTarget, store: Store, writer: Writer, clock: Clock, images: ImageSaver, *, is_manual: bool = False
) -> bool:
    """Make a backup, store its outcome, and return whether the state was saved, even without some of its images.

    Only a failure to store the outcome is raised.
    """
    async with cluster_repository_lock(target):
        started_at, is_saved = clock.now(), True
        try:
            error = describe_missing_images(await _upload(target, store, images, clock, is_manual=is_manual))
        except SwarmError as failure:
            error, is_saved = str(failure), False
        if error:
            log.warning("failed to back up the cluster", target=target.id, reason=error.partition("\n")[0])
        await writer.update(
            lambda snapshot: record_cluster_backup(snapshot, target, started_at=started_at, error=error)
        )
    return is_saved


async def _upload(
    target: BackupTarget, store: Store, images: ImageSaver, clock: Clock, *, is_manual: bool
) -> dict[str, str]:
    """Return why the backup lacks some images, by their ids."""
    cluster = store.view.cluster
    assert cluster is not None, "a cluster with a target is initialized"
    repository = repository_of(store.view, target)

    async def write_state(directory: Path) -> list[ClusterImage]:
        snapshot, (version, chunks) = store.view, store.backup()
        metadata = BackupMetadata(cluster.id, version, clock.now(), VERSION)
        await asyncio.to_thread(_write_file, directory / BACKUP_FILE, parse_key(target.key), metadata, chunks)
        return await asyncio.to_thread(needed_images, snapshot)

    async def upload_state(directory: Path, previous: ResticSnapshot | None) -> None:
        source, needs = BackupSource(cluster.id, target.id, tuple(missing)), [image.digest for image in needed]
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await repository.upload(directory, source, previous=previous, needs=needs, is_manual=is_manual)

    try:
        with tempfile.TemporaryDirectory(prefix="pyswarm-backup-", ignore_cleanup_errors=True) as directory:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                previous = await repository.check_owner(cluster.id)
                needed = first_needed = await write_state(Path(directory))
            async with unwrapping_task_group() as group:
                saving = group.create_task(images.save(repository.images, needed))
                while (await asyncio.wait([saving], timeout=IMAGES_WAIT_SECONDS))[1]:
                    missing = missing_images(await repository.images.blobs(), needed, {})
                    await upload_state(Path(directory), None)  # a prune would delete the upload's drafts
                    needed = await write_state(Path(directory))
            missing = saving.result()
            if needed != first_needed:
                missing = missing_images(await repository.images.blobs(), needed, missing)
            await upload_state(Path(directory), previous)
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
    log.info("backed up the cluster state", target=target.id)
    return missing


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
