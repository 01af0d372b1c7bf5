"""Lock containers out of volumes while a job seals, replaces or converts them."""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.launch import Launcher
from pyswarm.agent_runtime.container.mounts.anonymous_volumes import containers_by_volume
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.proto.errors import Unavailable


class ContainerExclusion:
    def __init__(self, volumes: Volumes, inventory: Inventory, launcher: Launcher) -> None:
        self._volumes = volumes
        self._inventory = inventory
        self._launcher = launcher

    @asynccontextmanager
    async def without_containers(self, names: Collection[str], *, in_pool: bool = False) -> AsyncIterator[None]:
        """Ensure that no process has the volumes mounted, or mounts them, during the block. Raises Unavailable.

        A container start checks `switching` while it holds the container's lock. So it either sees these volumes there,
        or has finished by the time that lock is taken here. `in_pool` selects the cluster volumes of these names rather
        than the `local` ones.
        """
        if busy := self._volumes.switching.intersection(names):
            raise Unavailable(f"another job is changing volume {min(busy)}", remedy="Try again shortly.")
        self._volumes.switching.update(names)
        try:
            records = (entry.record for entry in self._inventory)
            users = containers_by_volume(records, lambda mount: self._volumes.is_in_pool(mount) == in_pool)
            for name in names:
                for container_id in users.get(name, ()):
                    await self._detach(container_id, name)
            yield
        finally:
            self._volumes.switching.difference_update(names)

    async def _detach(self, container_id: str, name: str) -> None:
        if (entry := self._inventory.find(container_id)) is None:
            return
        async with entry.lock:
            if entry.record.is_alive and self._inventory.find(container_id) is entry:
                raise Unavailable(
                    f"volume {name} is in use by the running container {entry.record.config.name or container_id}",
                    remedy="Stop that container, then try again.",
                )
            # A container that was prepared but not started already has its mounts, so discard its process. It is
            # prepared again when it starts.
            await self._launcher.discard_held(entry)
            if entry.record.outcome is not None:
                await entry.cleaned.wait()  # in a shared PID namespace, other processes may run until the cleanup
