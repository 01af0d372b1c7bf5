"""List, create and remove this node's volumes: named ones, and anonymous ones that belong to a container."""

import asyncio
import os
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.mounts.anonymous_volumes import (
    AnonymousVolume,
    anonymous_volumes_of,
    containers_by_volume,
)
from pyswarm.agent_runtime.volume import ANONYMOUS_LABEL
from pyswarm.agent_runtime.volume.copies.store import disk_errors
from pyswarm.agent_runtime.volume.origin import origin_of
from pyswarm.agent_runtime.volume.plugins import Plugins, is_plugin_installed
from pyswarm.agent_runtime.volume.volumes import AdoptedUse, Volume, Volumes, read_volume
from pyswarm.common.log import get_logger
from pyswarm.common.problems import raise_if_any
from pyswarm.common.rules.node_support.rootless import needs_root, volume_requirement
from pyswarm.common.specs.storage.cluster_volumes import CLUSTER
from pyswarm.common.specs.storage.replica_volumes import spare_volume_name
from pyswarm.common.specs.storage.volume_options import volume_problems
from pyswarm.common.values.container_name import CONTAINER_LABEL, TASK_LABEL
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError
from pyswarm.proto.v1 import runtime_pb2 as pb

log = get_logger(__name__)


class NodeVolumes:
    def __init__(self, volumes: Volumes, plugins: Plugins, inventory: Inventory, host: HostInfo) -> None:
        self._volumes = volumes
        self._plugins = plugins
        self._inventory = inventory
        self._host = host

    async def all(self) -> list[pb.Volume]:
        """Return every volume, named ones first."""
        with disk_errors("list the volumes", self._volumes.root):
            stored = await asyncio.to_thread(self._volumes.all)
        users = self._users()
        named = [self._named_message(volume, users) for volume in stored]
        anonymous = (volume for volume in self._anonymous_volumes() if not _is_adopted(volume))
        return [*named, *map(_anonymous_message, anonymous)]

    async def removals(self) -> list[str]:
        """Return the names of the volumes that were recently removed on request."""
        required = self._volumes.required
        with disk_errors("list the removed volumes", self._volumes.root):
            return [] if required is None else await asyncio.to_thread(required.removals)

    def _users(self) -> dict[str, list[str]]:
        """Return the containers that use each volume. Once a volume is in the pool, its old directory is unused."""
        records = (entry.record for entry in self._inventory)
        return containers_by_volume(records, lambda mount: not self._volumes.is_in_pool(mount))

    def _named_message(self, volume: Volume, users: Mapping[str, Sequence[str]]) -> pb.Volume:
        return pb.Volume(
            name=volume.name,
            created_at=volume.created_at,
            labels=volume.labels,
            options=volume.options,
            driver=volume.driver,
            directory=str(self._volumes.directory(volume.name)),
            containers=users.get(volume.name, ()),
            anonymous=ANONYMOUS_LABEL in volume.labels,
        )

    def _anonymous_volumes(self) -> list[AnonymousVolume]:
        return [volume for entry in self._inventory for volume in anonymous_volumes_of(entry.record, self._host)]

    async def create(self, request: pb.CreateVolumeRequest) -> pb.Volume:
        if request.driver == CLUSTER and not is_plugin_installed(CLUSTER):
            raise InvalidArgument(
                "a node cannot create a cluster volume by itself",
                remedy="Run `pyswarm volume create -d cluster NAME` on a manager.",
            )
        if request.anonymous:
            request.name, request.labels[ANONYMOUS_LABEL] = os.urandom(32).hex(), ""
        raise_if_any(f"volume {request.name}", volume_problems(request.driver, request.options))
        if self._host.rootless is not None and (subject := volume_requirement(request.driver, request.options)):
            raise needs_root(subject)
        origin = origin_of(request)
        with disk_errors(f"create volume {request.name}", self._volumes.root):
            volume = await asyncio.to_thread(
                self._volumes.create, request.name, request.labels, origin, with_directory=True
            )
        if origin.driver:
            try:
                await asyncio.to_thread(self._plugins.create, request.name, origin)
            except SwarmError:
                await asyncio.to_thread(self._volumes.erase, self._volumes.unlink(request.name))
                raise
        return self._named_message(volume, self._users())

    async def adopt(self, request: pb.AdoptVolumeRequest) -> bool:
        """Give a task's anonymous volume a name, and return whether there is one. Raises SwarmError."""
        for volume in self._anonymous_volumes():
            labels = volume.record.config.labels
            # Only the containers of a task with companions have a name.
            place = labels.get(TASK_LABEL), labels.get(CONTAINER_LABEL, request.container), volume.target
            if place == (request.task_id, request.container, request.target):
                adopt = partial(
                    self._volumes.adopt,
                    spare_name=spare_volume_name(request.name, request.task_id),
                    use=self._use_of(volume, request.name),
                )
                with disk_errors(f"move the files into volume {request.name}", self._volumes.root):
                    await asyncio.to_thread(adopt, Path(volume.directory), request.name, request.labels)
                if (entry := self._inventory.find(volume.record.id)) is not None:
                    entry.record = replace(entry.record, adopted_volumes=entry.record.adopted_volumes | {request.name})
                return True
        return False

    def _use_of(self, volume: AnonymousVolume, name: str) -> AdoptedUse:
        if not volume.record.is_alive:
            return AdoptedUse.ENDED
        return AdoptedUse.BOTH if name in containers_by_volume(self._inventory.running()) else AdoptedUse.SOLE

    async def remove(self, name: str) -> None:
        """Remove a volume and wait until its files are gone. Raises NotFound, or FailedPrecondition if it is in use."""
        ids = self._users().get(name)
        if ids is None:
            ids = [volume.record.id for volume in self._anonymous_volumes() if volume.name == name]
        if ids:
            raise FailedPrecondition(
                f"volume {name} is in use by {', '.join(ids)}", remedy="Remove these containers first."
            )
        # Unlink before the first await, or a container that is created meanwhile would lose what it writes.
        origin = self._volumes.origin_of(name)
        try:
            removed = self._volumes.unlink(name)
        except NotFound:
            self._record_removal(name)  # removing a lost volume means that its data is no longer expected
            raise
        is_named = (volume := read_volume(removed)) is None or ANONYMOUS_LABEL not in volume.labels
        await asyncio.to_thread(self._volumes.erase, removed)
        if is_named:
            self._record_removal(name)
        if origin.driver:
            try:
                await asyncio.to_thread(self._plugins.remove, name, origin.driver)
            except SwarmError:
                await asyncio.to_thread(self._volumes.create, name, {}, origin)  # so that it can be tried again
                raise

    def _record_removal(self, name: str) -> None:
        try:
            # Erasing a large volume takes a long time, and a new one may have its name by now.
            if self._volumes.required is not None and self._volumes.find(name) is None:
                self._volumes.required.record_removal(name)
        except OSError as error:
            log.warning("failed to record a volume's removal; a new service may wait for it", volume=name, error=error)


def _is_adopted(volume: AnonymousVolume) -> bool:
    return bool(volume.record.adopted_volumes) and Path(volume.directory).is_symlink()


def _anonymous_message(volume: AnonymousVolume) -> pb.Volume:
    return pb.Volume(
        name=volume.name,
        created_at=volume.record.created.created_at,
        directory=volume.directory,
        containers=[volume.record.id],
        target=volume.target,
        anonymous=True,
    )
