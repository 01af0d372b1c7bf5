"""Ask the managers which volumes a stack has, and the volumes' nodes which files they have merged.

This is outside `mounts`, because a rollback needs it too, and reads no Compose file.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.stack_volumes import StackVolume, list_stack_volumes, query_folder
from pyswarm.cli.library.projects.volume_names import is_data_volume_name
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.specs.storage.folder_manifest import AUTHOR_LABEL
from pyswarm.common.specs.storage.volume_options import is_named_volume
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.spec import Mount, ServiceSpec, mounts_of
from pyswarm.proto.v1 import runtime_pb2

_ANSWER_SECONDS_MAX: Final = 10.0


class DeployedMounts(Struct, frozen=True):
    """`volumes` are the stack's volumes that exist on a node, also after `down`. `mounts` are the deployed
    services' mounts of named volumes; such a volume may not exist yet.

    `mergeable` are the volumes into which files may be merged, and `merged` the images that their nodes have last
    merged, by volume and subpath. `locations` are where the volumes of local paths are, and `unanswered` those of
    them whose nodes could not be asked. `private_copies` are the services and targets at which several
    replicas have a copy each.
    """

    volumes: frozenset[str] = frozenset()
    mounts: tuple[Mount, ...] = ()
    mergeable: frozenset[str] = frozenset()
    merged: Mapping[tuple[str, str], frozenset[str]] = {}
    locations: tuple[StackVolume, ...] = ()
    unanswered: frozenset[str] = frozenset()
    private_copies: frozenset[tuple[str, str]] = frozenset()
    is_known: bool = True
    """False if the cluster was not asked."""


async def fetch_deployed(client: ControlClient, stack: str) -> DeployedMounts:
    services, volumes = await asyncio.gather(client.services(stack=stack), list_stack_volumes(client, stack))
    mounts = tuple(mount for row in services for mount in mounts_of(row.spec.task_template) if is_named_volume(mount))
    mergeable = {mount.source for mount in mounts if mount.volume and AUTHOR_LABEL in mount.volume.labels}
    merged: dict[tuple[str, str], frozenset[str]] = {}
    unanswered = set()
    locations = [volume for volume in volumes if is_data_volume_name(stack, volume.name)]
    statuses = await asyncio.gather(*(_status_of(client, stack, volume) for volume in locations))
    for volume, status in zip(locations, statuses, strict=True):
        if status is None:
            unanswered.add(volume.name)
            continue
        if status.is_mergeable:
            mergeable.add(volume.name)
        for subpath, image in status.images.items():
            merged[volume.name, subpath] = merged.get((volume.name, subpath), frozenset()) | {image}
    names = frozenset(volume.name for volume in volumes)
    copies = private_copies_of(row.spec for row in services)
    return DeployedMounts(names, mounts, frozenset(mergeable), merged, tuple(locations), frozenset(unanswered), copies)


def private_copies_of(specs: Iterable[ServiceSpec]) -> frozenset[tuple[str, str]]:
    replicated = (spec for spec in specs if (spec.replicas_max or 0) > 1)
    return frozenset(
        (spec.name, mount.target) for spec in replicated for mount in mounts_of(spec.task_template) if mount.writable
    )


async def _status_of(client: ControlClient, stack: str, volume: StackVolume) -> runtime_pb2.FolderStatus | None:
    try:
        async with time_limit(_ANSWER_SECONDS_MAX):
            return await query_folder(client, stack, volume)
    except (SwarmError, TimeoutError):
        # The node may be down. Unless a deployed mount shows otherwise, its volume is then not overwritten.
        return None
