"""Give names to the anonymous volumes of a task whose replica keeps them. The task's status tells the managers.

A new container mounts them by name. A container that already runs has them renamed under it.
"""

from collections.abc import Iterable

from pyswarm.common.log import get_logger
from pyswarm.common.rules.storage.anonymous_volumes import volumes_to_name
from pyswarm.common.rules.storage.mount_claims import slot_values
from pyswarm.common.specs.storage.replica_volumes import with_added_volumes
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.spec import container_names, mounts_of
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.members import TaskMember

log = get_logger(__name__)


def anonymous_volumes_of(accepted: AcceptedTask, member: TaskMember, declared: Iterable[str]) -> list[ReplicaVolume]:
    """`declared` are the `VOLUME`s of the container's image. An init container starts afresh."""
    if member.companion is not None and not member.is_sidecar:
        return []
    name = member.companion_name or container_names(accepted.spec)[0]
    return volumes_to_name(accepted.spec, name, declared, service_name=accepted.service_name, slot=accepted.task.slot)


async def adopt_volumes(
    context: TaskContext, accepted: AcceptedTask, member: TaskMember, container: pb.Container
) -> list[ReplicaVolume]:
    """Return the volumes that have been renamed. Repeating this is safe. Raises Unavailable."""
    image = await context.images.with_id(container.image_id)
    adopted = []
    for volume in anonymous_volumes_of(accepted, member, () if image is None else image.volumes):
        try:
            if await context.runtime.adopt_volume(_request(accepted, volume)):
                adopted.append(volume)
        except Unavailable:
            raise
        except SwarmError as error:
            # Failing the task would delete the very data that is to be kept.
            log.error(
                "failed to name an anonymous volume; the next task will not get its files",
                task=accepted.task.id,
                target=volume.target,
                reason=error.message,
            )
    return adopted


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
