"""Anonymous volumes, unnamed or declared by the image, which are removed with their container. No I/O.

Their name in the API is derived from the container's ID and the mount target: 64 hexadecimal digits, as in Docker.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from hashlib import sha256
from typing import NamedTuple

from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo, volume_directory
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.volume.declared import mounts_of
from pyswarm.proto.v1 import types_pb2 as types


class AnonymousVolume(NamedTuple):
    """`target`: the mount point in the container."""

    name: str
    target: str
    directory: str
    record: ContainerRecord


def anonymous_volumes_of(record: ContainerRecord, host: HostInfo) -> list[AnonymousVolume]:
    return [
        AnonymousVolume(
            anonymous_volume_name(record.id, mount.target),
            mount.target,
            volume_directory(record.id, mount, host),
            record,
        )
        for mount in mounts_of(record.config, record.created.image)
        if mount.type == types.VOLUME and not mount.source
    ]


def containers_by_volume(
    records: Iterable[ContainerRecord], include: Callable[[types.Mount], bool] = lambda _: True
) -> dict[str, list[str]]:
    """Map each named volume to the ids of the containers that mount it or will do so when started."""
    users: defaultdict[str, list[str]] = defaultdict(list)
    for record in records:
        adopted = (types.Mount(type=types.VOLUME, source=name) for name in record.adopted_volumes)
        mounts = filter(include, (*record.config.mounts, *adopted))
        for name in {mount.source for mount in mounts if mount.type == types.VOLUME and mount.source}:
            users[name].append(record.id)
    return {name: sorted(ids) for name, ids in users.items()}


def anonymous_volume_name(container_id: str, target: str) -> str:
    return sha256(f"{container_id}:{target}".encode()).hexdigest()
