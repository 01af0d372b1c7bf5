"""Run the volume jobs that use a restic repository: BACKUP, VERIFY and FETCH.

restic reads a cluster volume from a btrfs snapshot. It reads a `local` volume in two passes: a warm-up while the
containers run, and then, with the containers frozen, the files that have changed meanwhile (changed_files.py).
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import AsyncExitStack, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.kernel.syscalls import syncfs
from pyswarm.agent_runtime.pool.layout import VolumeDirectory
from pyswarm.agent_runtime.pool.pool import Pool
from pyswarm.agent_runtime.pool.snapshots import FreezeFactory, Snapshotter
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.agent_runtime.volume import DATA
from pyswarm.agent_runtime.volume.backup import layout
from pyswarm.agent_runtime.volume.backup.changed_files import ChangeTracker, can_track_changes, mark_recent_files
from pyswarm.agent_runtime.volume.copies.store import VolumeCopies, disk_errors
from pyswarm.agent_runtime.volume.freeze import Freeze
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.backup.listed_backup import listed_backup
from pyswarm.common.concurrency.dedicated_task import unwrapping_task_group
from pyswarm.common.log import get_logger
from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.commands import BackupPass
from pyswarm.common.restic.output import BackupMessage, ResticSnapshot, protected_ids
from pyswarm.common.restic.repository import Repository
from pyswarm.common.values.keep_policy import parse_keep
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

log = get_logger(__name__)

T = TypeVar("T")
R = TypeVar("R")

_PROCESSES_MAX: Final = 2
"""The maximum number of restic processes per job. Each takes 0.5 s to derive its key, and holds an index in memory."""

_FLUSH_SECONDS: Final = 1.0
_LIVE_PASSES_MAX: Final = 3

_PARENTS_MAX: Final = 1000
"""How many volumes' last backups are remembered. The next backup of any other volume reads every file."""

_DRAFTS_MAX: Final = 10
"""Each warm-up leaves a draft. They are removed with the next expired backup, by VERIFY, or once there are more."""


@dataclass
class _Source:
    """A volume that is being backed up. Only a cluster volume has a `pool_directory`."""

    name: str
    directory: Path
    restic: Restic
    keep: dict[str, int]
    pool_directory: VolumeDirectory | None
    changes: ChangeTracker | None = None
    parent_id: str = ""
    """The snapshot that the next pass over a `local` volume is compared with, if `changes` is reliable."""

    @property
    def is_tracked(self) -> bool:
        return self.changes is not None and self.changes.is_reliable

    async def warm_up(self) -> None:
        if self.changes is None:
            # The frozen pass will read every file, so any backup will do as the parent.
            backups = await self.restic.ensure_exists()
            self.parent_id = backups[-1].short_id if backups else ""
        else:
            await run_to_completion(self.changes.flush, takes_long=True)
        names = await asyncio.to_thread(layout.saved_names, self.directory)
        draft = await self.restic.create_and_save_draft(self.directory, names, BackupPass.WARM_UP, self.parent_id)
        self.parent_id = draft.snapshot_id

    async def save_while_frozen(self) -> BackupMessage:
        await self._mark_changed_files()
        parent_id = self.parent_id if self.is_tracked else ""
        names = await asyncio.to_thread(layout.saved_names, self.directory)
        draft = await self.restic.save_draft(self.directory, names, BackupPass.FROZEN, parent_id)
        await self._mark_changed_files()  # for the next backup, as they may still have dirty mapped pages
        return draft

    async def save_in_one_pass(self) -> BackupMessage:
        """A pass during which a deploy merged files is repeated: it could pair old files with the new merge state."""
        backup_pass = BackupPass.SINGLE if self.pool_directory is None else BackupPass.INCREMENTAL
        for _ in range(_LIVE_PASSES_MAX):
            version = await asyncio.to_thread(layout.merge_state_version, self.directory)
            names = await asyncio.to_thread(layout.saved_names, self.directory)
            draft = await self.restic.create_and_save_draft(self.directory, names, backup_pass)
            if version == await asyncio.to_thread(layout.merge_state_version, self.directory):
                return draft
        raise FailedPrecondition(
            f"deploys kept changing the files of volume {self.name} during its backup", remedy="Run the backup again."
        )

    async def _mark_changed_files(self) -> None:
        if self.changes is not None:
            await run_to_completion(self.changes.mark)


class VolumeBackups:
    """Runs backup jobs. `frozen` pauses the volumes' containers (`VolumeFreezer.frozen`). Every method raises a
    SwarmError if the job fails.
    """

    def __init__(
        self,
        volumes: Volumes,
        copies: VolumeCopies,
        frozen: FreezeFactory,
        cache_directory: Path,
        *,
        pool: Pool,
        snapshotter: Snapshotter,
    ) -> None:
        self._volumes = volumes
        self._copies = copies
        self._frozen = frozen
        self._cache_directory = cache_directory
        self._pool = pool
        self._snapshotter = snapshotter
        self._parent_ids: dict[str, str] = {}
        """By repository, the last backup of a `local` volume after which every write has changed a ctime. Not stored,
        because a power failure can keep a write and lose its ctime.
        """

    async def backup(self, job: pb.VolumeJob) -> pb.VolumeJobResult:
        """Back up the volumes at one point in time. Each is first saved as a draft snapshot, and the drafts are marked
        as complete backups only once all of them have been saved.
        """
        async with AsyncExitStack() as cleanup:
            sources = [await self._open_source(job, volume, cleanup) for volume in job.volumes]
            began_at = time.time()  # the clock that file timestamps use
            drafts, pause_seconds = await self._capture(sources, is_live=job.is_live)
            for source in sources:
                if source.pool_directory is not None:
                    action = f"back up volume {source.name}"
                    await self._pool.on_disk(action, mark_recent_files, source.directory / DATA, began_at)
            drafts |= await _save_drafts(_Source.save_in_one_pass, [s for s in sources if s.name not in drafts])
            results = await _map_concurrently(
                lambda source: _complete(job, source, drafts[source.name], pause_seconds), sources
            )
        for source, result in zip(sources, results, strict=True):
            if source.is_tracked:
                self._parent_ids[source.restic.repository.location] = result.backup_id
        while len(self._parent_ids) > _PARENTS_MAX:
            del self._parent_ids[next(iter(self._parent_ids))]
        return pb.VolumeJobResult(job_id=job.id, pause_seconds=pause_seconds, volumes=results)

    async def verify(self, job: pb.VolumeJob) -> pb.VolumeJobResult:
        """Check each repository, then free its unused space. Nothing is deleted from a damaged one."""
        result = pb.VolumeJobResult(job_id=job.id)
        for volume in job.volumes:
            restic = self._restic(job, volume)
            snapshots = await restic.all_snapshots()
            await restic.check()
            backups = await restic.forget(snapshots, keep={})
            await restic.prune()
            result.volumes.append(_volume_result(job, volume.name, backups, protected_ids(snapshots)))
        return result

    async def fetch(self, job: pb.VolumeJob) -> pb.VolumeJobResult:
        """Restore each backup into a new copy. Nothing is written to the target.

        The volumes are restored sequentially, so that each check for free space accounts for the previous copies.
        """
        return pb.VolumeJobResult(job_id=job.id, volumes=[await self._fetch(job, volume) for volume in job.volumes])

    async def _open_source(self, job: pb.VolumeJob, volume: pb.JobVolume, cleanup: AsyncExitStack) -> _Source:
        retention = volume.retention
        restic, keep = self._restic(job, volume), parse_keep(retention) if retention else {}
        if not volume.HasField("pool"):
            path = await asyncio.to_thread(layout.local_directory, self._volumes, volume.name)
            return _Source(volume.name, path, restic, keep, None)
        directory = await self._pool.volume(volume)
        path = await cleanup.enter_async_context(self._pool.scratch(directory))
        await self._pool.on_disk(f"back up volume {volume.name}", layout.write_cluster_record, path, volume.name)
        return _Source(volume.name, path, restic, keep, directory)

    async def _capture(self, sources: Sequence[_Source], *, is_live: bool) -> tuple[dict[str, BackupMessage], float]:
        """Do the part that needs a freeze. Return the drafts saved during it, by volume name, and its duration."""
        snapshots = {source.pool_directory: source.directory / DATA for source in sources if source.pool_directory}
        local = [] if is_live else [source for source in sources if source.pool_directory is None]
        pause_seconds = await self._start_tracking(local)
        await _map_concurrently(_Source.warm_up, local)
        # Take the pool's locks before freezing, as every other job does.
        async with self._pool.locked([directory.volume_id for directory in snapshots]):
            if not local:
                return {}, await self._snapshotter.take(snapshots) if snapshots else 0.0
            async with self._frozen([source.name for source in sources]) as freeze:
                if snapshots:
                    await Snapshotter(self._pool, lambda _names: nullcontext(Freeze())).take(snapshots)
                drafts = await _save_drafts(_Source.save_while_frozen, local)
        return drafts, pause_seconds + freeze.pause_seconds

    async def _start_tracking(self, local: Sequence[_Source]) -> float:
        """Start to track changes where the file system allows it. Return the duration of the brief freeze for that."""
        tracked = []
        for source in local:
            with disk_errors(f"read volume {source.name}", source.directory):
                if await asyncio.to_thread(can_track_changes, source.directory / DATA):
                    tracked.append(source)
        if not tracked:
            return 0.0
        async with self._frozen([source.name for source in tracked]) as freeze:
            for source in tracked:
                source.changes = ChangeTracker(source.directory / DATA)
                # Removed until this backup succeeds, so that a damaged parent cannot fail more than one.
                source.parent_id = self._parent_ids.pop(source.restic.repository.location, "")
        return freeze.pause_seconds

    async def _fetch(self, job: pb.VolumeJob, volume: pb.JobVolume) -> pb.JobVolumeResult:
        restic, is_in_pool = self._restic(job, volume), volume.HasField("pool")
        stored = await (self._pool.find_copy(volume) if is_in_pool else self._copies.find(volume.copy_id))
        if stored is not None:
            return _volume_result(job, volume.name, await restic.snapshots(), None, stored.backup_id, stored.size_bytes)
        backup, backups = await restic.find_backup(volume.backup_id)
        stage = partial(self._pool.staging, volume) if is_in_pool else partial(self._copies.staging, volume.copy_id)
        async with stage(required_bytes=await restic.restored_bytes(backup), backup_id=backup.short_id) as staging:
            if is_in_pool:
                # Files cannot be renamed into a subvolume, so move the subvolume to where restic will write them.
                await run_to_completion(partial(staging.data.rename, staging.scratch / DATA))
            await _restore_and_flush(restic, backup.id, staging.scratch)
            await run_to_completion(partial(layout.move_restored_data, staging.scratch, staging.data, backup.short_id))
            if not is_in_pool:
                await run_to_completion(partial(layout.restore_labels, staging.scratch, staging.data.parent))
                await run_to_completion(partial(layout.restore_merge_state, staging.scratch, staging.data.parent))
        return _volume_result(job, volume.name, backups, None, backup.short_id, backup.size_bytes)

    def _restic(self, job: pb.VolumeJob, volume: pb.JobVolume) -> Restic:
        repository = Repository(job.target_url, volume.repository, volume.password, dict(job.credentials))
        return Restic(repository, self._cache_directory)


async def _restore_and_flush(restic: Restic, backup_id: str, directory: Path) -> None:
    """Flush while restic decrypts and verifies. Otherwise the kernel would leave gigabytes for the final sync.

    A flush is never cancelled when restic succeeds: the final sync would not report its write error again.
    """
    async with unwrapping_task_group() as tasks:
        with directory_descriptor(directory) as descriptor:
            restore = tasks.create_task(restic.restore(backup_id, directory))
            while True:
                await asyncio.wait([restore], timeout=_FLUSH_SECONDS)
                if restore.done():
                    break
                await run_to_completion(partial(syncfs, descriptor), takes_long=True)


async def _save_drafts(
    save: Callable[[_Source], Awaitable[BackupMessage]], sources: Sequence[_Source]
) -> dict[str, BackupMessage]:
    return dict(zip((source.name for source in sources), await _map_concurrently(save, sources), strict=True))


async def _complete(
    job: pb.VolumeJob, source: _Source, draft: BackupMessage, pause_seconds: float
) -> pb.JobVolumeResult:
    allocated_bytes = await run_to_completion(
        partial(layout.estimate_allocated_bytes, source.directory), takes_long=True
    )
    is_live = job.is_live and source.pool_directory is None
    backup, snapshots, may_expire = await source.restic.complete(
        draft,
        allocated_bytes=allocated_bytes,
        pause_seconds=pause_seconds,
        is_live=is_live,
        operation_id=job.operation_id,
    )
    try:
        keep = source.keep if may_expire else {}
        backups = await source.restic.forget(snapshots, keep, newest=backup, drafts_max=_DRAFTS_MAX)
    except SwarmError as error:
        # The backup is still valid. If the error persists, the next VERIFY reports it.
        log.warning("failed to remove expired backups", volume=source.name, error=error)
        backups = [snapshot for snapshot in snapshots if snapshot.is_complete]
    return _volume_result(job, source.name, backups, protected_ids(snapshots), backup.short_id, backup.size_bytes)


async def _map_concurrently(function: Callable[[T], Awaitable[R]], items: Iterable[T]) -> list[R]:
    """Call `function` on all items concurrently. The first failure cancels the other calls and is raised."""
    slots = asyncio.Semaphore(_PROCESSES_MAX)

    async def call(item: T) -> R:
        async with slots:
            return await function(item)

    async with unwrapping_task_group() as group:
        tasks = [group.create_task(call(item)) for item in items]
    return [task.result() for task in tasks]


def _volume_result(
    job: pb.VolumeJob,
    name: str,
    backups: Sequence[ResticSnapshot],
    protected: Collection[str] | None,
    backup_id: str = "",
    size_bytes: int = 0,
) -> pb.JobVolumeResult:
    """Build a volume's result. `protected` has the IDs of protected backups, or is None if they were not read."""
    entries = [
        listed_backup(item, target=job.target_name, is_protected=item.id in (protected or ())) for item in backups
    ]
    return pb.JobVolumeResult(
        name=name, backup_id=backup_id, size_bytes=size_bytes, backups=entries, reports_protection=protected is not None
    )
