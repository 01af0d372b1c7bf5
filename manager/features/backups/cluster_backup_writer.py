"""Write the cluster's state to one target, in the format of `pyswarm backup`, and record the outcome.

The images that this state needs are saved first. If that takes long, the state is uploaded without waiting for them,
and newer states follow. The first of these becomes whole with its last image, and decides the outcome.
"""

import asyncio
import math
import tempfile
from collections.abc import Generator, Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from weakref import WeakValueDictionary

from pyswarm.common.backup.backup_file import BackupWriter, parse_key
from pyswarm.common.backup.cluster_repository import BACKUP_FILE, BackupSource, ClusterRepository
from pyswarm.common.backup.metadata import BackupMetadata
from pyswarm.common.clock import Clock
from pyswarm.common.concurrency.dedicated_task import unwrapping_task_group
from pyswarm.common.log import get_logger
from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.common.restic.repository import parse_credentials
from pyswarm.manager.core.operations.cluster_images import lost_rollback_images, needed_images
from pyswarm.manager.features.backups.image_saver import ImageSaver, missing_images
from pyswarm.manager.features.backups.targets import (
    credentials_of,
    describe_missing_images,
    is_current_target,
    record_cluster_backup,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import NotFound, Problem, SwarmError, Unavailable
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.version import VERSION

log = get_logger(__name__)

TIMEOUT_SECONDS = 600.0
IMAGES_WAIT_SECONDS = 60.0
"""While images are uploaded, the state is backed up this often without them: it tells where the volumes are."""
MANUAL_BUDGET_SECONDS = 300.0
"""A backup for which a command waits starts no further image after this time. The leader's next backup continues."""

_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
"""One lock per target URL. The API and the leader's loop both make backups, and retention needs exclusive access."""


@dataclass(frozen=True)
class _ImageNeeds:
    """The images of one state. `lost_ids` are those that only a rollback needs, and that no node can provide."""

    images: list[ClusterImage]
    lost_ids: set[str]

    def split(self, missing: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
        """Return the digests that the backup needs, and those of `missing` that make it incomplete.

        A lost image that the target lacks too is left out, or no backup would be whole until the next deploy.
        """
        abandoned = self.lost_ids & missing.keys()
        digests = [image.digest for image in self.images if image.id not in abandoned]
        return digests, {id: cause for id, cause in missing.items() if id not in abandoned}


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
) -> Problem | None:
    """Make a backup and store its outcome. Return why the state was not saved; missing images do not count.

    Only a failure to store the outcome is raised.
    """
    async with cluster_repository_lock(target):
        started_at, is_saved = clock.now(), True
        try:
            problem = describe_missing_images(await _upload(target, store, images, clock, is_manual=is_manual))
        except SwarmError as failure:
            problem, is_saved = Problem(failure.message, failure.remedy), False
        if problem:
            log.warning("failed to back up the cluster", target=target.id, reason=problem.message)

        error = str(problem) if problem else ""
        await writer.update(
            lambda snapshot: record_cluster_backup(snapshot, target, started_at=started_at, error=error)
        )
    return None if is_saved else problem


async def _upload(
    target: BackupTarget, store: Store, images: ImageSaver, clock: Clock, *, is_manual: bool
) -> dict[str, str]:
    """Return why the first state that was uploaded lacks some images, by their ids."""
    cluster = store.view.cluster
    assert cluster is not None, "a cluster with a target is initialized"
    repository = repository_of(store.view, target)
    budget_seconds = MANUAL_BUDGET_SECONDS if is_manual else math.inf

    async def write_state(directory: Path) -> _ImageNeeds:
        snapshot, (version, chunks) = store.view, store.backup()
        metadata = BackupMetadata(cluster.id, version, clock.now(), VERSION)
        await asyncio.to_thread(_write_file, directory / BACKUP_FILE, parse_key(target.key), metadata, chunks)
        return await asyncio.to_thread(_image_needs, snapshot)

    async def upload_state(
        directory: Path,
        needs: _ImageNeeds,
        missing: Mapping[str, str],
        *,
        previous: ResticSnapshot | None,
        expire: bool,
    ) -> None:
        digests, _ = needs.split(missing)
        source = BackupSource(cluster.id, target.id)
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await repository.upload(directory, source, previous=previous, needs=digests, may_expire=expire)

    async def missing_now(needs: _ImageNeeds) -> dict[str, str]:
        return missing_images(await repository.images.blobs(), needs.images, {})

    try:
        with tempfile.TemporaryDirectory(prefix="pyswarm-backup-", ignore_cleanup_errors=True) as name:
            directory = Path(name)
            async with asyncio.timeout(TIMEOUT_SECONDS):
                previous = await repository.check_owner(cluster.id)
                needs = first_needs = await write_state(directory)

            async with unwrapping_task_group() as group:
                saving = group.create_task(images.save(repository.images, needs.images, budget_seconds=budget_seconds))
                while (await asyncio.wait([saving], timeout=IMAGES_WAIT_SECONDS))[1]:
                    if not is_current_target(store.view, target):
                        raise NotFound(f"backup target {target.id} was removed during the backup")
                    # A prune would delete the upload's drafts, and retention could expire the first state.
                    await upload_state(directory, needs, await missing_now(needs), previous=None, expire=False)
                    needs = await write_state(directory)

            first_missing = saving.result()
            missing = first_missing if needs == first_needs else await missing_now(needs)
            await upload_state(directory, needs, missing, previous=previous, expire=not is_manual)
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
    return first_needs.split(first_missing)[1]


def _image_needs(snapshot: Snapshot) -> _ImageNeeds:
    return _ImageNeeds(needed_images(snapshot), lost_rollback_images(snapshot))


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
