"""Run the job POINT: copy `local` volumes and snapshot cluster volumes, all at one moment.

While containers write, a first pass copies the files, and a second one, with the containers frozen, what has changed
since. Before a conversion there is one pass, between the end of the old version and the start of the new one.
The job only reads the volumes, so it can fail or be cancelled at any point.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from pyswarm.agent_runtime.components import RuntimeComponents
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.pool import transitions
from pyswarm.agent_runtime.pool.layout import VolumeDirectory
from pyswarm.agent_runtime.pool.snapshots import FreezeFactory, Snapshotter
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.agent_runtime.volume import DATA
from pyswarm.agent_runtime.volume.backup.layout import local_directory
from pyswarm.agent_runtime.volume.copies.store import VolumeCopies, check_id, disk_errors
from pyswarm.agent_runtime.volume.copies.switch import VolumeSwitch
from pyswarm.agent_runtime.volume.freeze import Freeze, FreezeBroken
from pyswarm.agent_runtime.volume.points.local_copy import LocalCopy, is_unchanged
from pyswarm.agent_runtime.volume.volumes import read_volume
from pyswarm.common.values.container_name import TASK_LABEL
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

T = TypeVar("T")

PAUSE_SECONDS_MAX: Final = 20.0
"""For how long a point may keep containers frozen, or a new one from starting."""

_FREEZE_ATTEMPTS: Final = 3


@dataclass
class _Work:
    """`copies` and `omissions` are by volume name."""

    cancelled: threading.Event = field(default_factory=threading.Event)
    copies: dict[str, LocalCopy] = field(default_factory=dict)
    snapshots: dict[VolumeDirectory, Path] = field(default_factory=dict)
    omissions: dict[str, str] = field(default_factory=dict)
    promised_bytes: int = 0
    pause_seconds: float = 0.0

    async def in_thread(self, step: Callable[[], T]) -> T:
        return await run_to_completion(step, takes_long=True, on_cancel=self.cancelled.set)


class PointJobs:
    """`frozen` is `VolumeFreezer.frozen`. Every method raises SwarmError."""

    def __init__(self, parts: RuntimeComponents, copies: VolumeCopies, frozen: FreezeFactory) -> None:
        self._parts = parts
        self._copies = copies
        self._frozen = frozen

    async def take(self, job: pb.VolumeJob) -> pb.VolumeJobResult:
        _validate(job)
        work = _Work()
        # New volumes are activated only once all copies are complete.
        if not any([await self._has_new_volume(volume) for volume in job.volumes]):
            await self._copy(job, work)

        for volume in filter(lambda volume: volume.new_name, job.volumes):
            with disk_errors(f"create volume {volume.new_name}", self._copies.root):
                switch = VolumeSwitch(self._parts.volumes, self._copies)
                await run_to_completion(partial(switch.activate, volume.new_name, volume.copy_id, ""))
        results = [await self._result(volume, work) for volume in job.volumes]
        return pb.VolumeJobResult(volumes=results, pause_seconds=work.pause_seconds)

    async def are_unchanged(self, job: pb.VolumeJob) -> bool:
        """Whether the volumes of a FETCH job have no writer, and still equal the copies that it would restore.

        Raises FailedPrecondition if restoring them would revert what a standalone container has written.
        """
        _validate(job)
        for volume in job.volumes:
            await self._check_no_standalone_writer(volume)
        if any(volume.HasField("pool") for volume in job.volumes):
            return False
        for volume in job.volumes:
            if any(record.is_alive for record in self._writers([volume.name])):
                return False
            source, copy = self._parts.volumes.directory(volume.name), self._copies.path(volume.source_copy_id)
            with disk_errors(f"read volume {volume.name}", source):
                if not await run_to_completion(partial(is_unchanged, source, copy), takes_long=True):
                    return False
        return True

    async def _check_no_standalone_writer(self, volume: pb.JobVolume) -> None:
        """A removed container leaves no record, and the locks forget all when the daemon restarts."""
        with disk_errors(f"read copy {volume.source_copy_id}", self._copies.root):
            copy = await asyncio.to_thread(read_volume, self._copies.path(volume.source_copy_id or volume.copy_id))
        standalone = [record for record in self._writers([volume.name]) if TASK_LABEL not in record.config.labels]
        has_run = any(each.is_alive or (copy is not None and each.started_at > copy.created_at) for each in standalone)
        if has_run or self._parts.locks.standalone_writes.get(volume.name):
            raise FailedPrecondition(f"a standalone container may have written volume {volume.name}, so its data stays")

    async def _copy(self, job: pb.VolumeJob, work: _Work) -> None:
        # The copies are synced and get their ids when `stagings` is left, which the containers need not wait for.
        async with AsyncExitStack() as stagings, self._between_versions(job) if job.former_task_ids else nullcontext():
            # An interrupted attempt may have left some of the copies, which are from another moment.
            for volume in job.volumes:
                await self._copies.discard(volume.copy_id)
            await self._capture(job, work, stagings)

    @asynccontextmanager
    async def _between_versions(self, job: pb.VolumeJob) -> AsyncIterator[None]:
        """Enter once the former tasks have ended, and keep the next container from starting until the block ends."""
        names, delayed = frozenset(volume.name for volume in job.volumes), asyncio.Queue[ContainerRecord]()
        with self._parts.locks.delaying_writers(names, on_delay=delayed.put_nowait):
            self._check_last_writer(names, job.former_task_ids)  # the job may be late, or repeated after a crash
            self._parts.locks.standalone_writes.update(dict.fromkeys(names, False))
            # A sidecar is restarted in place, and what it then writes would be missing from the copy.
            is_restart = _task_of(await delayed.get()) in job.former_task_ids
            if is_restart or any(record.is_alive for record in self._writers(names)):
                raise FailedPrecondition("a container was to start while the old version was still running")
            async with _pause_limit():
                yield

    def _check_last_writer(self, names: Collection[str], former_task_ids: Collection[str]) -> None:
        last = max(self._writers(names), key=lambda record: record.started_at, default=None)
        if last is None or _task_of(last) not in former_task_ids:
            raise FailedPrecondition("another container than the old version's has written the volumes")

    def _writers(self, names: Collection[str]) -> list[ContainerRecord]:
        return [entry.record for entry in self._parts.inventory if entry.record.writes_to(names)]

    async def _capture(self, job: pb.VolumeJob, work: _Work, stack: AsyncExitStack) -> None:
        for volume in job.volumes:
            try:
                await self._open(job, volume, work, stack)
            except SwarmError as error:
                if job.former_task_ids or volume.new_name:
                    raise
                work.omissions[volume.name] = error.message

        names = [volume.name for volume in job.volumes if volume.name not in work.omissions]
        with disk_errors(f"copy {', '.join(names)}", self._copies.root):
            if job.former_task_ids:
                await self._last_pass(work)
            else:
                await self._first_pass(work)
                await self._frozen_pass(names, work)
            for copy in work.copies.values():
                await work.in_thread(partial(copy.record_versions, is_unmounted=bool(job.former_task_ids)))

    async def _open(self, job: pb.VolumeJob, volume: pb.JobVolume, work: _Work, stack: AsyncExitStack) -> None:
        labels = dict(job.labels)
        if volume.HasField("pool"):
            pool = self._parts.pool_mounts.pool
            directory = await pool.volume(volume)
            await pool.on_disk(f"read volume {volume.name}", transitions.check_current, directory, volume)
            if not volume.new_name:
                work.snapshots[directory] = directory.snapshot(volume.copy_id)
                return
            source = await pool.on_disk(f"read volume {volume.name}", directory.active_copy)
        else:
            source = await asyncio.to_thread(local_directory, self._parts.volumes, volume.name) / DATA
            if not volume.new_name and (record := await asyncio.to_thread(read_volume, source.parent)) is not None:
                labels = record.labels

        async with AsyncExitStack() as attempt:
            earlier = self._copies.path(volume.source_copy_id) if volume.source_copy_id else None
            if earlier is not None:
                await attempt.enter_async_context(self._copies.lock(volume.source_copy_id))
            staging = await attempt.enter_async_context(self._copies.staging(volume.copy_id, labels=labels))
            copy = await work.in_thread(
                partial(LocalCopy, source, staging.data, earlier_copy=earlier, cancelled=work.cancelled)
            )
            admit = partial(copy.admit, volume.limit_bytes, promised_bytes=work.promised_bytes)
            work.promised_bytes += await work.in_thread(admit)
            work.copies[volume.name] = copy
            stack.push_async_exit(attempt.pop_all())

    async def _first_pass(self, work: _Work) -> None:
        async def note_quiet_moment() -> None:
            for copy in work.copies.values():
                await asyncio.to_thread(copy.note_quiet_moment)

        if work.copies:
            await self._while_frozen(list(work.copies), work, note_quiet_moment)
        for copy in work.copies.values():
            await work.in_thread(copy.flush)
            await work.in_thread(copy.copy_changes)

    async def _frozen_pass(self, names: Sequence[str], work: _Work) -> None:
        if work.copies:
            async with self._holding_pool(work):
                await self._while_frozen(names, work, partial(self._copy_and_snapshot, work))
        elif work.snapshots:
            async with self._holding_pool(work):
                work.pause_seconds += await Snapshotter(self._parts.pool_mounts.pool, self._frozen).take(work.snapshots)

    async def _last_pass(self, work: _Work) -> None:
        async with self._holding_pool(work):
            await self._copy_and_snapshot(work)

    @asynccontextmanager
    async def _holding_pool(self, work: _Work) -> AsyncIterator[None]:
        """Every job takes the pool's locks before it freezes."""
        volume_ids = [directory.volume_id for directory in work.snapshots]
        async with self._parts.pool_mounts.pool.locked(volume_ids) if volume_ids else nullcontext():
            yield

    async def _copy_and_snapshot(self, work: _Work) -> None:
        if work.snapshots:
            await Snapshotter(self._parts.pool_mounts.pool, lambda _names: nullcontext(Freeze())).take(work.snapshots)
        for name, copy in work.copies.items():
            await work.in_thread(copy.copy_changes)
            await work.in_thread(partial(copy.copy_merge_state, self._parts.volumes.root / name))

    async def _while_frozen(self, names: Sequence[str], work: _Work, step: Callable[[], Awaitable[None]]) -> None:
        """A stop or an unpause breaks a freeze, and the step is then repeated."""
        for _ in range(_FREEZE_ATTEMPTS):
            try:
                async with self._frozen(names) as freeze, _pause_limit():
                    await step()
            except FreezeBroken:
                continue
            work.pause_seconds += freeze.pause_seconds
            return
        raise FailedPrecondition("its containers kept being stopped or unpaused during the copy")

    async def _has_new_volume(self, volume: pb.JobVolume) -> bool:
        """Whether an earlier attempt has created the volume, whose result was lost."""
        switch = VolumeSwitch(self._parts.volumes, self._copies)
        with disk_errors(f"read volume {volume.new_name}", self._parts.volumes.root):
            return bool(volume.new_name) and await asyncio.to_thread(switch.is_active, volume.new_name, volume.copy_id)

    async def _result(self, volume: pb.JobVolume, work: _Work) -> pb.JobVolumeResult:
        stored = await self._copies.find(volume.copy_id) if volume.name in work.copies else None
        size_bytes = 0 if stored is None else stored.size_bytes
        return pb.JobVolumeResult(name=volume.name, size_bytes=size_bytes, omission=work.omissions.get(volume.name, ""))


@asynccontextmanager
async def _pause_limit() -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(PAUSE_SECONDS_MAX) as limit:
            yield
    except TimeoutError:
        if not limit.expired():
            raise
        raise FailedPrecondition(
            f"copying its latest changes would have paused its containers for more than {PAUSE_SECONDS_MAX:g} s",
            remedy="Make it a cluster volume, whose snapshots take no time.",
        ) from None


def _task_of(record: ContainerRecord) -> str:
    return record.config.labels.get(TASK_LABEL, record.id)


def _validate(job: pb.VolumeJob) -> None:
    """Raise InvalidArgument before any name or id becomes a path."""
    for volume in job.volumes:
        check_volume_name(volume.name)
        check_volume_name(volume.new_name or volume.name)
        check_id(volume.copy_id, "copy")
        check_id(volume.source_copy_id or volume.copy_id, "copy")
        if volume.HasField("pool"):
            check_id(volume.pool.volume_id, "volume")
