"""The parts of volume jobs that retire, promote or delete whole devices. `../jobs.py` then works on their copies.

These take no lock of the pool: a job that holds it may be blocked in a suspended device, which they have to stop.
"""

from msgspec.structs import replace

from pyswarm.agent_runtime.pool import transitions
from pyswarm.agent_runtime.pool.devices.device import Device
from pyswarm.agent_runtime.pool.devices.drbd_state import Disk, DrbdState
from pyswarm.agent_runtime.pool.devices.reconciler import DeviceReconciler
from pyswarm.agent_runtime.pool.devices.steps import DeviceRecord
from pyswarm.agent_runtime.pool.layout import VolumeDirectory
from pyswarm.agent_runtime.pool.pool import Pool
from pyswarm.common.atomic_file import sync_directory
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import volume_jobs_pb2 as pb


class DeviceJobs:
    def __init__(self, pool: Pool, reconciler: DeviceReconciler) -> None:
        self._pool, self._devices = pool, pool.devices
        self._reconciler = reconciler

    async def before(self, job: pb.VolumeJob) -> None:
        for volume in job.volumes:
            if job.action == pb.VolumeJob.ACTIVATE and volume.pool.source_device_id:
                await self._promote(volume)
            for device in self._devices.of_volume(volume.pool.volume_id):
                assert device.record is not None, "it is listed"
                is_standby = not device.is_local() and not device.record.active_copy_id
                is_replaced = device.record.copy_id == volume.copy_id and device.id != volume.pool.device_id
                if job.action == pb.VolumeJob.RETIRE and is_replaced:
                    await self._retire(device, device.record)
                elif job.action == pb.VolumeJob.RETIRE and volume.copy_id.endswith(device.id):
                    await self._retire(device, device.record)
                    if device.record is not None:
                        await self._pool.on_disk(f"retire volume {volume.name}", _retire_as, device, volume.copy_id)
                elif (
                    job.action == pb.VolumeJob.DESTROY
                    or (job.action == pb.VolumeJob.DISCARD and is_standby and device.id == volume.copy_id)
                    or (job.action == pb.VolumeJob.DROP_REPLICA and is_standby and not volume.pool.device_id)
                ):
                    await self._erase(device)

    async def after(self, job: pb.VolumeJob) -> None:
        """Delete the local devices that a DISCARD job has emptied."""
        for volume in job.volumes if job.action == pb.VolumeJob.DISCARD else ():
            for device in filter(Device.is_local, self._devices.of_volume(volume.pool.volume_id)):
                if await self._pool.on_disk(f"read volume {volume.name}", _is_empty, device):
                    await self._erase(device)

    async def _retire(self, device: Device, record: DeviceRecord) -> None:
        """Keep its data as a retained copy. It is a standby's if the managers were wrong about the primary."""
        if not record.active_copy_id:
            state = await self._pool.on_disk(f"retire volume {record.name}", _final_state, device)
            if state.disk is Disk.INCONSISTENT:
                await self._erase(device)
                return
        await self._make_local(device, replace(record, active_copy_id="", is_new=False))

    async def _promote(self, volume: pb.JobVolume) -> None:
        """Turn a device that may be behind into the job's new one. Renaming its directory is the last step."""
        action = f"promote the standby of volume {volume.name}"
        source, device = map(self._devices.get, (volume.pool.source_device_id, volume.pool.device_id))
        if device.record is not None:
            return
        if source.record is None or not (await self._pool.on_disk(action, _final_state, source)).is_consistent:
            raise FailedPrecondition(
                f"this node has no complete copy of volume {volume.name}",
                remedy=f"Run `pyswarm volume cancel {volume.name}`, then bring its node back or restore a backup.",
            )
        await self._make_local(source, DeviceRecord(volume.pool.volume_id, volume.name, is_new=True))
        await self._pool.on_disk(action, _rename, source, device, volume.copy_id)
        self._devices.forget(source)
        self._devices.forget(device)

    async def _make_local(self, device: Device, record: DeviceRecord) -> None:
        await self._reconciler.stop(device)
        await self._pool.on_disk(f"retire volume {record.name}", device.make_local)
        await self._pool.on_disk(f"retire volume {record.name}", device.write_record, record)

    async def _erase(self, device: Device) -> None:
        await self._reconciler.stop(device)
        await self._pool.on_disk("delete a volume's device", device.erase)
        self._devices.forget(device)


def _is_empty(device: Device) -> bool:
    device.mount_if_local()
    return not device.directory.copy_ids() and not device.directory.snapshot_ids()


def _final_state(device: Device) -> DrbdState:
    """Disconnect first, so that no resynchronization begins after the answer."""
    if device.is_local():
        return DrbdState(disk=Disk.UP_TO_DATE)
    drbd = device.drbd()
    if drbd.state() is None:
        drbd.attach(device.data, device.metadata)
    drbd.disconnect()
    return drbd.state() or DrbdState()


def _retire_as(device: Device, copy_id: str) -> None:
    """Give the active copy a new id, because the device's other node has a copy with the present one."""
    device.mount_if_local()
    if device.directory.read_record().active_copy_id:
        _rename_copy(device.directory, copy_id)


def _rename(source: Device, device: Device, copy_id: str) -> None:
    source.mount_if_local()
    _rename_copy(source.directory, copy_id)
    source.unmount()
    source.path.rename(device.path)
    sync_directory(device.path.parent)


def _rename_copy(directory: VolumeDirectory, copy_id: str) -> None:
    if not path_exists(directory.copy(copy_id)):
        directory.active_copy().rename(directory.copy(copy_id))
    transitions.retire(directory)
