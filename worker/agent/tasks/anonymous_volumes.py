"""Give names to the anonymous volumes of a task whose replica keeps them. The task's status tells the managers.

A new container mounts them by name. A container that already runs has them renamed under it. If that fails, they are
reported all the same and it is tried again, so that the next task waits on this node instead of starting empty.
"""

import asyncio
from collections.abc import Callable, Iterable

from pyswarm.common.log import get_logger
from pyswarm.common.rules.storage.anonymous_volumes import volumes_to_name
from pyswarm.common.rules.storage.mount_claims import slot_values
from pyswarm.common.specs.storage.replica_volumes import with_added_volumes
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.spec import container_names, mounts_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.members import TaskMember, members_of
from pyswarm.worker.agent.tasks.record import TaskRecord

log = get_logger(__name__)

RETRY_SECONDS = 10.0


def anonymous_volumes_of(accepted: AcceptedTask, member: TaskMember, declared: Iterable[str]) -> list[ReplicaVolume]:
    """`declared` are the `VOLUME`s of the container's image. An init container starts afresh."""
    if member.companion is not None and not member.is_sidecar:
        return []
    name = member.companion_name or container_names(accepted.spec)[0]
    return volumes_to_name(accepted.spec, name, declared, service_name=accepted.service_name, slot=accepted.task.slot)


class VolumeAdoption:
    """Names the volumes of a task that was prepared before the managers asked for that. `wake` resumes its steps."""

    def __init__(self, context: TaskContext, record: TaskRecord, wake: Callable[[], None]) -> None:
        self._context, self._record, self._wake = context, record, wake
        self._retry: asyncio.TimerHandle | None = None

    async def update(self, container_of: Callable[[str], pb.Container | None]) -> None:
        """Raises Unavailable."""
        accepted = self._record.accepted
        if not accepted.task.keeps_volumes or accepted.has_named_volumes or self._record.state < TaskState.READY:
            return

        volumes, is_complete = [], True
        for volume in accepted.status.named_volumes or await self._anonymous_volumes(container_of):
            try:
                if await self._context.runtime.adopt_volume(_request(accepted, volume)):
                    volumes.append(volume)
            except Unavailable:
                raise
            except SwarmError as error:
                # Failing the task would stop a service that works.
                self._retry_later(volume, error)
                volumes.append(volume)
                is_complete = False

        self._record.record_named_volumes(volumes, is_complete=is_complete)
        self._context.update_mounts(self._record.accepted)

    async def _anonymous_volumes(self, container_of: Callable[[str], pb.Container | None]) -> list[ReplicaVolume]:
        accepted, volumes = self._record.accepted, []
        for member in members_of(accepted):
            if (container := container_of(member.id)) is not None:
                image = await self._context.images.with_id(container.image_id)
                volumes += anonymous_volumes_of(accepted, member, () if image is None else image.volumes)
        return volumes

    def _retry_later(self, volume: ReplicaVolume, error: SwarmError) -> None:
        if self._retry is None:
            log.error(
                "failed to name an anonymous volume; retrying, and the next task waits for it",
                task=self._record.task_id,
                target=volume.target,
                reason=error.message,
            )
        else:
            self._retry.cancel()
        self._retry = asyncio.get_running_loop().call_later(RETRY_SECONDS, self._wake)


def _request(accepted: AcceptedTask, volume: ReplicaVolume) -> pb.AdoptVolumeRequest:
    mounts = mounts_of(with_added_volumes(accepted.spec, [volume]))
    options = next(mount.volume for mount in mounts if mount.source == volume.source and mount.volume)
    return pb.AdoptVolumeRequest(
        task_id=accepted.task.id,
        container=volume.container,
        target=volume.target,
        name=expand_placeholders(volume.source, slot_values(accepted.service_name, accepted.task.slot)),
        labels=options.labels,
    )
