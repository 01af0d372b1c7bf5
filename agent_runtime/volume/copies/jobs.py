"""Run the volume jobs that need no backup repository: validate them, and lock containers out of their volumes.

`switch.py` renames the directories, and `transfer.py` copies the files.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from functools import partial
from typing import TypeVar

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.launch import Launcher
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.agent_runtime.volume.copies.store import VolumeCopies, check_id, disk_errors
from pyswarm.agent_runtime.volume.copies.switch import Seal, VolumeSwitch, missing_copy
from pyswarm.agent_runtime.volume.copies.transfer import receive_copy, send_directory
from pyswarm.agent_runtime.volume.exclusion import ContainerExclusion
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.concurrency.keyed_locks import KeyedLocks
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

T = TypeVar("T")


class CopyJobs:
    def __init__(self, volumes: Volumes, copies: VolumeCopies, inventory: Inventory, launcher: Launcher) -> None:
        self._volumes = volumes
        self._copies = copies
        self._switch = VolumeSwitch(volumes, copies)
        self._exclusion = ContainerExclusion(volumes, inventory, launcher)
        self._locks = KeyedLocks()

    async def run(self, job: pb.VolumeJob) -> pb.VolumeJobResult:
        """Raises Unavailable while a running container mounts a volume that the job would seal, replace or retire."""
        _validate(job)
        match job.action:
            case pb.VolumeJob.SEAL:
                results = await self._seal(job)
            case pb.VolumeJob.UNSEAL:
                results = [await self._unseal(volume.name, job.operation_id) for volume in job.volumes]
            case pb.VolumeJob.ACTIVATE:
                results = await self._activate(job)
            case pb.VolumeJob.RETIRE:
                results = [await self._retire(volume) for volume in job.volumes]
            case pb.VolumeJob.DISCARD:
                results = [await self._discard(volume) for volume in job.volumes]
            case pb.VolumeJob.FETCH:
                results = [await self._duplicate(volume) for volume in job.volumes]
            case _:
                raise InvalidArgument(
                    f"the runtime cannot run volume jobs of kind {job.action}", remedy="Upgrade pyswarm on that node."
                )
        return pb.VolumeJobResult(volumes=results)

    def export(self, request: pb.ExportVolumeRequest) -> AsyncGenerator[pb.VolumeChunk, None]:
        return self._send_copy(request.copy_id, request.name) if request.copy_id else self._send_sealed(request)

    async def _send_copy(self, source_id: str, name: str, *, copy_id: str = "") -> AsyncGenerator[pb.VolumeChunk, None]:
        source = self._copies.path(source_id)
        async with self._copies.lock(source_id):
            if not await asyncio.to_thread(source.exists):
                raise missing_copy(source_id)
            async with aclosing(send_directory(source, name, copy_id=copy_id)) as chunks:
                async for chunk in chunks:
                    yield chunk

    async def _send_sealed(self, request: pb.ExportVolumeRequest) -> AsyncGenerator[pb.VolumeChunk, None]:
        """Yield a volume that is sealed for this operation. The seal is checked again before the digest is sent."""
        name, operation_id = request.name, request.operation_id
        check_volume_name(name)
        check_id(operation_id, "operation")
        await self._check_sealed(name, operation_id)
        async with aclosing(send_directory(self._volumes.root / name, name)) as chunks:
            async for chunk in chunks:
                if chunk.HasField("digest"):
                    await self._check_sealed(name, operation_id)
                yield chunk

    async def receive(self, chunks: AsyncIterator[pb.VolumeChunk]) -> pb.JobVolumeResult:
        """Store an export as the copy that its header names. If that copy is complete, only the header is read."""
        return await receive_copy(self._copies, chunks)

    async def _check_sealed(self, name: str, operation_id: str) -> None:
        if (await self._on_disk("read", self._switch.seal_of, name)).operation_id != operation_id:
            raise FailedPrecondition(
                f"volume {name} is not sealed (locked against writes) for operation {operation_id}",
                remedy="Start the move again.",
            )

    async def _seal(self, job: pb.VolumeJob) -> list[pb.JobVolumeResult]:
        names = [volume.name for volume in job.volumes]
        async with self._locks.holding(names):
            for name in names:
                await self._on_disk("seal", self._switch.check_sealable, name)
            async with self._exclusion.without_containers(names):
                for volume in job.volumes:
                    await self._on_disk("seal", self._switch.seal, volume.name, Seal(job.operation_id, volume.copy_id))
        return [pb.JobVolumeResult(name=name) for name in names]

    async def _unseal(self, name: str, operation_id: str) -> pb.JobVolumeResult:
        async with self._locks.holding([name]):
            await self._on_disk("unseal", self._switch.unseal, name, operation_id)
        return pb.JobVolumeResult(name=name)

    async def _activate(self, job: pb.VolumeJob) -> list[pb.JobVolumeResult]:
        """Check every volume before replacing any. Volumes that are already activated may be in use."""
        steps = [(volume.name, volume.copy_id, volume.replaced_copy_id) for volume in job.volumes]
        async with self._locks.holding([volume.name for volume in job.volumes]):
            pending = [
                step[0] for step in steps if await self._on_disk("activate", self._switch.copy_to_activate, *step)
            ]
            async with self._exclusion.without_containers(pending):
                for step in steps:
                    await self._on_disk("activate", self._switch.activate, *step)
        return [await self._result_with_replaced(volume.name, volume.replaced_copy_id) for volume in job.volumes]

    async def _retire(self, volume: pb.JobVolume) -> pb.JobVolumeResult:
        name, copy_id = volume.name, volume.copy_id
        async with self._locks.holding([name]):
            if await self._on_disk("retire", self._switch.needs_retiring, name, copy_id):
                async with self._exclusion.without_containers([name]):
                    await self._on_disk("retire", self._switch.retire, name, copy_id)
            else:
                with disk_errors(f"retire volume {name}", self._copies.root):
                    await run_to_completion(partial(self._switch.finish_retiring, copy_id))
        result = await self._result_with_replaced(name, copy_id)
        result.size_bytes = result.replaced_size_bytes
        return result

    async def _discard(self, volume: pb.JobVolume) -> pb.JobVolumeResult:
        async with self._locks.holding([volume.name]):  # a cancelled ACTIVATE may still be renaming
            await self._copies.discard(volume.copy_id)
            return await self._result_with_replaced(volume.name, volume.replaced_copy_id)

    async def _duplicate(self, volume: pb.JobVolume) -> pb.JobVolumeResult:
        if (stored := await self._copies.find(volume.copy_id)) is not None:
            return pb.JobVolumeResult(name=volume.name, size_bytes=stored.size_bytes)
        async with aclosing(self._send_copy(volume.source_copy_id, volume.name, copy_id=volume.copy_id)) as chunks:
            return await receive_copy(self._copies, chunks)

    async def _result_with_replaced(self, name: str, copy_id: str) -> pb.JobVolumeResult:
        stored = await self._copies.find(copy_id) if copy_id else None
        size_bytes = 0 if stored is None else stored.size_bytes
        return pb.JobVolumeResult(name=name, has_replaced=stored is not None, replaced_size_bytes=size_bytes)

    async def _on_disk(self, verb: str, step: Callable[..., T], name: str, *arguments: object) -> T:
        with disk_errors(f"{verb} volume {name}", self._volumes.root):
            return await run_to_completion(partial(step, name, *arguments))


def _validate(job: pb.VolumeJob) -> None:
    """Raise InvalidArgument before any name or id becomes a path."""
    is_seal_job = job.action in (pb.VolumeJob.SEAL, pb.VolumeJob.UNSEAL)
    if is_seal_job:
        check_id(job.operation_id, "operation")
    names, copy_ids = [], []
    for volume in job.volumes:
        if job.action != pb.VolumeJob.DISCARD:
            check_volume_name(volume.name)
            names.append(volume.name)
        if volume.copy_id or not is_seal_job:
            copy_ids.append(volume.copy_id)
        copy_ids += filter(None, (volume.replaced_copy_id, volume.source_copy_id))
    for copy_id in copy_ids:
        check_id(copy_id, "copy")
    if len(set(names)) < len(names) or len(set(copy_ids)) < len(copy_ids):
        raise InvalidArgument(f"job {job.id} names a volume or a copy twice", remedy="Report this as a bug in pyswarm.")
