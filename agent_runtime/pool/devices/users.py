"""Freeze and kill the containers that use a device. None of this waits for them: they may be blocked in its I/O."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.record import Phase
from pyswarm.agent_runtime.kernel.cgroups.manager import Cgroups
from pyswarm.agent_runtime.pool.devices.device import Device
from pyswarm.agent_runtime.pool.mounts import set_link
from pyswarm.agent_runtime.volume.exclusion import ContainerExclusion
from pyswarm.agent_runtime.volume.origin import has_cluster_driver


class DeviceUsers:
    """`links` is the directory of `PoolMounts`. Methods raise OSError."""

    def __init__(self, inventory: Inventory, cgroups: Cgroups, exclusion: ContainerExclusion, links: Path) -> None:
        self._inventory = inventory
        self._cgroups = cgroups
        self._exclusion = exclusion
        self._links = links
        self._frozen: dict[str, set[Entry]] = {}

    def freeze(self, device: Device) -> None:
        """Keep a suspended primary from answering reads, which are stale once the standby has taken over."""
        for entry in self._entries(device):
            if entry.record.phase is Phase.RUNNING and not self._cgroups.is_frozen(entry.record.id):
                self._frozen.setdefault(device.id, set()).add(entry)
                with suppress(FileNotFoundError):  # it has just exited
                    entry.freeze_marker.touch()
                    self._cgroups.freeze(entry.record.id, frozen=True, wait=False)

    def thaw(self, device: Device) -> None:
        for entry in self._frozen.pop(device.id, ()):
            if entry.record.phase is not Phase.PAUSED:  # otherwise a user or a backup has paused it since
                with suppress(FileNotFoundError):
                    self._cgroups.freeze(entry.record.id, frozen=False, wait=False)
                entry.freeze_marker.unlink(missing_ok=True)

    def kill(self, device: Device) -> None:
        """After this, no container learns the result of a write: a killed process never returns to user space."""
        if (name := self._linked_name(device)) is None:
            return
        set_link(self._links, name, device.path / "released")  # fails a start that is in progress
        for entry in self._entries(device):
            with suppress(FileNotFoundError):  # it has no cgroup
                self._cgroups.kill(entry.record.id)
        self.thaw(device)  # with cgroup v1, frozen processes do not die

    async def release(self, device: Device) -> None:
        """Drop the mounts of containers that were prepared. Raises Unavailable until the killed ones have exited."""
        if (name := self._linked_name(device)) is not None:
            async with self._exclusion.without_containers([name], in_pool=True):
                pass

    def _entries(self, device: Device) -> Iterator[Entry]:
        name = self._linked_name(device)
        for entry in self._inventory if name is not None else ():
            if any(mount.source == name and has_cluster_driver(mount) for mount in entry.record.config.mounts):
                yield entry

    def _linked_name(self, device: Device) -> str | None:
        """Return the volume's name, unless its containers use another device or the pool."""
        if device.record is None or not (link := self._links / device.record.name).is_symlink():
            return None
        return link.name if link.readlink().is_relative_to(device.path.absolute()) else None
