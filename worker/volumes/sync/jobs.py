"""Run SYNC jobs: keep the tunnel open, have the runtime reconcile the device, and relay its requests."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, NoReturn

from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import DEVICES_DIRECTORY, NodePaths
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1 import volume_jobs_pb2_grpc as pb_grpc
from pyswarm.worker.volumes.jobs import LatestJob
from pyswarm.worker.volumes.replication.reporter import PoolReporter
from pyswarm.worker.volumes.sync.tunnel import SyncTunnel

log = get_logger(__name__)

POLL_SECONDS: Final = 0.5
ARBITRATION_SECONDS: Final = 1.0
"""The timeout of a request. It is short, because the runtime acts only between two, and must freeze the containers."""
_RECONCILE_SECONDS: Final = 120.0
_PULL_RETRY_SECONDS: Final = 30.0


class SyncJobs:
    def __init__(
        self,
        runtime: "pb_grpc.VolumeDataAsyncStub",
        arbitrate: Callable[[pb.ArbitrationRequest], Awaitable[object]],
        reporter: PoolReporter,
        tunnel: SyncTunnel,
    ) -> None:
        self._runtime = runtime
        self._arbitrate = arbitrate
        self._reporter = reporter
        self._tunnel = tunnel
        self._jobs: dict[str, LatestJob] = {}
        self.is_shutting_down = False

    async def follow(self, latest: LatestJob) -> NoReturn:
        """Follow the job's order until cancelled. The device and the tunnel then stay as they are."""
        device_id, granted_token, last_error = latest().order.device.id, b"", ""
        self._jobs[device_id] = latest
        try:
            while True:
                try:
                    granted_token, last_error = await self._reconcile(latest(), granted_token), ""
                except SwarmError as error:
                    if error.message != last_error:
                        log.warning("a volume's device has to wait", device=device_id, reason=error.message)
                    granted_token, last_error = b"", error.message
                await asyncio.sleep(0 if granted_token else POLL_SECONDS)
        finally:
            self._jobs.pop(device_id, None)
            self._reporter.set_standby_error(latest(), "")

    async def wait_until_in_sync(self, move: pb.VolumeJob) -> None:
        """Return once the managers have recorded this node as an in-sync standby of all the volumes."""
        while not all(self._is_in_sync(volume.pool.device_id) for volume in move.volumes):  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS / 10)

    async def close_unused_links(self, report: pb.PoolReport) -> None:
        if not report.error:
            await self._tunnel.keep_only({*report.replicated_device_ids, *self._jobs})

    def _is_in_sync(self, device_id: str) -> bool:
        order = self._jobs[device_id]().order if device_id in self._jobs else pb.DeviceOrder()
        return order.role == pb.DeviceOrder.STANDBY and order.device.is_in_sync

    async def _reconcile(self, job: pb.VolumeJob, granted_token: bytes) -> bytes:
        """Return the token of a permission that the managers have granted, if any."""
        problem = ""
        try:
            if job.order.peer_address:
                await self._tunnel.open(job)
        except SwarmError as error:
            problem = f"{error.message}. {error.remedy}"  # the device must still follow its order
        request = pb.ReconcileDeviceRequest(
            job=job, granted_token=granted_token, is_shutting_down=self.is_shutting_down
        )
        response = await self._runtime.ReconcileDevice(request, timeout=_RECONCILE_SECONDS)
        self._reporter.set_standby_error(job, problem or response.problem)
        if response.has_changed:
            self._reporter.report_soon()
        if not response.HasField("request"):
            return b""
        await self._arbitrate(response.request)
        return response.token


async def keep_images_pulled(latest: LatestJob, pull_image: Callable[[str], Awaitable[object]]) -> NoReturn:
    """Pull each image that the job gains, until cancelled."""
    pulled: set[str] = set()
    while True:
        pulled.intersection_update(images := latest().images)
        for image in sorted(set(images) - pulled):
            try:
                await pull_image(image)
                pulled.add(image)
            except (SwarmError, OSError) as error:
                log.warning("failed to pull an image for a standby; retrying", image=image, reason=str(error))
        await asyncio.sleep(POLL_SECONDS if pulled.issuperset(images) else _PULL_RETRY_SECONDS)


async def leave_devices(paths: NodePaths, runtime: "pb_grpc.VolumeDataAsyncStub", tunnel: SyncTunnel) -> None:
    """Stop the devices of a node that leaves, and only then the tunnel: a primary elsewhere continues without a pause.

    Call it before removing the tasks, which cannot exit while their device is suspended.
    """
    try:
        if path_exists(paths.runtime / DEVICES_DIRECTORY):
            await runtime.StopDevices(pb.StopDevicesRequest(), timeout=_RECONCILE_SECONDS)
    except SwarmError as error:
        log.error("failed to stop the volumes' devices; DRBD holds them until a reboot", reason=error.message)
    await tunnel.keep_only(())
