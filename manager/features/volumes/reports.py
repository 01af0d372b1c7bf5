"""The VolumeReports service, through which agents report the results of volume jobs and their pools."""

from typing import Any

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.common.rpc.identity import current_caller
from pyswarm.manager.features.volumes.cluster.arbitration import arbitrate
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.reconcile import apply_report
from pyswarm.manager.features.volumes.results import apply_result
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1 import volume_jobs_pb2_grpc

log = get_logger(__name__)


class VolumeReportsServicer(volume_jobs_pb2_grpc.VolumeReportsServicer):
    def __init__(self, *, store: Store, writer: Writer, clock: Clock, pools: PoolReports) -> None:
        self._store = store
        self._pools = pools
        self._writer = writer
        self._clock = clock

    async def ReportVolumeJob(self, request: pb.VolumeJobResult, _context: Any) -> pb.ReportVolumeJobResponse:
        node_id = current_caller().node_id
        # A commit depends on other volumes' records, which requests create under this lock.
        async with self._writer.serialized():
            _, plan = await self._writer.update(
                lambda snapshot: apply_result(snapshot, node_id, request, now=self._clock.now())
            )
        if plan.changes:
            log.info("decided", subject=request.job_id, changes=len(plan.changes), why=plan.why)
        return pb.ReportVolumeJobResponse()

    async def ArbitrateDevice(self, request: pb.ArbitrationRequest, _context: Any) -> pb.ArbitrationResponse:
        node_id = current_caller().node_id
        async with self._writer.serialized():
            _, plan = await self._writer.update(lambda view: arbitrate(view, node_id, request, now=self._clock.now()))
        if plan.changes:
            log.info("decided", subject="volumes", changes=len(plan.changes), why=plan.why)
        return pb.ArbitrationResponse()

    async def ReportPool(self, request: pb.PoolReport, _context: Any) -> pb.ReportPoolResponse:
        node_id, now = current_caller().node_id, self._clock.now()
        pool = self._pools.add(self._store.view, node_id, request, now=now)
        if apply_report(self._store.view, node_id, pool, now=now).changes:
            async with self._writer.serialized():
                _, plan = await self._writer.update(lambda snapshot: apply_report(snapshot, node_id, pool, now=now))
            log.info("decided", subject="volumes", changes=len(plan.changes), why=plan.why)
        return pb.ReportPoolResponse()
