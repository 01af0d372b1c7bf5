"""Find this node's devices, and the volume directories in them, without ever waiting for a suspended one."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from pyswarm.agent_runtime.pool.devices.device import Device
from pyswarm.agent_runtime.pool.devices.steps import DeviceRecord, device_bytes
from pyswarm.agent_runtime.pool.layout import VolumeDirectory
from pyswarm.agent_runtime.volume.copies.store import check_id, disk_errors
from pyswarm.common.stored_paths import is_directory
from pyswarm.common.values import human
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.proto.errors import ResourceExhausted, Unavailable
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

START_WAIT_SECONDS: Final = 30.0
"""How long a container's start waits for its device, which the agent sets up after a boot."""
_POLL_SECONDS: Final = 0.05


class Devices:
    """`on_disk` is `Pool.on_disk`. Methods raise SwarmError."""

    def __init__(self, root: Path, on_disk: Callable[..., Awaitable[Any]]) -> None:
        self.root = root
        self.on_disk = on_disk
        self._devices: dict[str, Device] = {}

    def get(self, device_id: str) -> Device:
        """Return the device, which need not exist."""
        if device_id not in self._devices:
            check_id(device_id, "device")
            with disk_errors("read a volume's device", self.root):
                self._devices[device_id] = Device(self.root / device_id)
        return self._devices[device_id]

    def forget(self, device: Device) -> None:
        self._devices.pop(device.id, None)

    def all(self) -> dict[Device, DeviceRecord]:
        """Return the devices that exist, the one with the latest epoch last."""
        with disk_errors("list the volumes' devices", self.root):
            ids = [path.name for path in self.root.iterdir() if is_directory(path)] if is_directory(self.root) else []
        records = [(device, device.record) for device in map(self.get, ids) if device.record is not None]
        return dict(sorted(records, key=lambda item: item[1].epoch))

    def of_volume(self, volume_id: str) -> list[Device]:
        return [device for device, record in self.all().items() if record.volume_id == volume_id]

    async def directories(self, volume_id: str) -> list[VolumeDirectory]:
        """Return the volume's directories in local devices, and in the one that this node serves."""
        devices = self.of_volume(volume_id)
        for device in devices:
            await self.on_disk("mount a volume's device", device.mount_if_local)
        return [device.directory for device in devices if device.is_local() or device.is_serving()]

    async def find(self, volume: pb.JobVolume) -> VolumeDirectory | None:
        """Return the directory in the job's device, if this node has that. Raises Unavailable unless it is mounted."""
        device = self.get(volume.pool.device_id)
        if device.record is None:
            return None
        await self.on_disk(f"mount volume {volume.name}", device.mount_if_local)
        if not device.is_local():
            check_serving(device, volume.name)
        return device.directory

    async def create(self, volume: pb.JobVolume) -> VolumeDirectory:
        """Return the directory in the job's device, which is made as a local one if it does not exist."""
        check_volume_name(volume.name)
        action, device = f"create volume {volume.name}", self.get(volume.pool.device_id)
        if device.record is None:
            record = DeviceRecord(volume.pool.volume_id, volume.name, is_new=True)
            await self.on_disk(action, device.create, record, device_bytes(volume.pool.limit_bytes))
        await self.find(volume)
        await self.on_disk(action, device.directory.create, volume.name)
        return device.directory

    async def check_room(self, volume: pb.JobVolume, needed_bytes: int) -> None:
        root = self.get(volume.pool.device_id).root
        if (free_bytes := (await self.on_disk("measure a volume", shutil.disk_usage, root)).free) < needed_bytes:
            raise ResourceExhausted(
                f"not enough space within limit-bytes of volume {volume.name}, which with `standby: sync` includes "
                f"snapshots and saved copies: {human.size(needed_bytes)} needed, {human.size(free_bytes)} free",
                remedy=f"Raise it with `pyswarm volume update {volume.name} --limit-bytes SIZE`.",
            )

    async def serving(self, name: str) -> Device | None:
        """Return the device in which this node is the primary of that volume, once containers may use it."""
        deadline = asyncio.get_running_loop().time() + START_WAIT_SECONDS
        while True:
            records = (item for item in reversed(self.all().items()) if item[1].name == name)
            device = next((device for device, record in records if _is_active(record)), None)
            if device is None or device.is_serving():
                return device
            if asyncio.get_running_loop().time() > deadline:
                check_serving(device, name)
            await asyncio.sleep(_POLL_SECONDS)

    async def supersede_others(self, volume: pb.JobVolume) -> None:
        """Keep containers from finding a device of this name, other than the one in which the job activates a copy."""
        for device, record in self.all().items():
            if record.name == volume.name and device.id != volume.pool.device_id and _is_active(record):
                superseded = replace(record, is_superseded=True)
                await self.on_disk(f"activate volume {volume.name}", device.write_record, superseded)


def check_serving(device: Device, name: str) -> None:
    if not device.is_serving():
        raise Unavailable(
            f"volume {name} is not writable on this node: it waits for its standby, or for the managers' permission "
            "to continue without it",
            remedy="`pyswarm volume ls --cluster` shows the cause.",
        )


def _is_active(record: DeviceRecord) -> bool:
    return bool(record.active_copy_id) and not record.is_superseded
