"""The RollingReboots service. The decisions are in requests.py."""

from collections.abc import Callable
from typing import Any, Final, Unpack

from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.api.caller import check_caller_waits, in_callers_thread
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.features.reboots.checks import ClusterHealth, cluster_obstacles
from pyswarm.manager.features.reboots.loop import HealthReader
from pyswarm.manager.features.reboots.preview import outages
from pyswarm.manager.features.reboots.requests import cancel, new_operation, resume, set_window, start
from pyswarm.manager.features.reboots.window import window_start
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import check_understood, from_message, to_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.reboots import REBOOTS_ID, RebootOperation, Reboots, RebootWindow
from pyswarm.proto.v1 import reboots_pb2 as pb
from pyswarm.proto.v1 import reboots_pb2_grpc

SIMULATED_NODES_MAX: Final = 100
"""The dry run reads all nodes and tasks for each node that it simulates."""

_NOT_SIMULATED: Final = f"unknown: a dry run simulates only {SIMULATED_NODES_MAX} nodes; name this one"


class RollingRebootsServicer(StoreServicer, reboots_pb2_grpc.RollingRebootsServicer):
    def __init__(self, *, read_health: HealthReader, **access: Unpack[StoreAccess]) -> None:
        super().__init__(**access)
        self._read_health = read_health

    async def StartReboot(self, request: pb.StartRebootRequest, context: Any) -> pb.RebootStatus:
        check_understood(request)
        return await self._write(lambda snapshot: start(snapshot, self._operation_for(request, snapshot)))

    async def PlanReboot(self, request: pb.StartRebootRequest, context: Any) -> pb.RebootPreview:
        check_understood(request)
        snapshot = await self._read()
        operation = self._operation_for(request, snapshot)
        start(snapshot, operation)  # raises what the reboot itself would
        return await in_callers_thread(_preview, snapshot, operation, self._read_health(snapshot), self._clock.now())

    async def GetReboot(self, request: pb.GetRebootRequest, context: Any) -> pb.RebootStatus:
        await self._consensus.read_barrier()
        return self._status()

    async def ResumeReboot(self, request: pb.ResumeRebootRequest, context: Any) -> pb.RebootStatus:
        check_understood(request)
        return await self._write(lambda snapshot: resume(snapshot, skip=request.skip, now=self._clock.now()))

    async def CancelReboot(self, request: pb.CancelRebootRequest, context: Any) -> pb.RebootStatus:
        check_understood(request)
        return await self._write(lambda snapshot: cancel(snapshot, now=self._clock.now()))

    async def SetRebootWindow(self, request: pb.SetRebootWindowRequest, context: Any) -> pb.RebootStatus:
        check_understood(request)
        window = from_message(request.window, RebootWindow) if request.HasField("window") else None
        return await self._write(lambda snapshot: set_window(snapshot, window))

    def _operation_for(self, request: pb.StartRebootRequest, snapshot: Snapshot) -> RebootOperation:
        if request.all == bool(request.ids):
            raise InvalidArgument("a reboot needs either nodes or --all", remedy="Name the nodes, or use only --all.")
        return new_operation(
            snapshot,
            self._read_health(snapshot),
            None if request.all else request.ids,
            id=self._entropy.new_id(),
            if_required=request.if_required,
            timeout_seconds=request.timeout_seconds,
            now=self._clock.now(),
        )

    async def _write(self, decide: Callable[[Snapshot], Plan]) -> pb.RebootStatus:
        await self._writer.update(decide)
        return self._status()

    def _status(self) -> pb.RebootStatus:
        snapshot, status = self._store.view, pb.RebootStatus()
        reboots = snapshot.find(Reboots, REBOOTS_ID) or Reboots(REBOOTS_ID)
        if reboots.operation is not None:
            status.operation.CopyFrom(to_message(reboots.operation, pb.RebootOperation))
            nodes = filter(None, map(snapshot.node, reboots.operation.pending_node_ids))
            status.pending_hostnames.extend(map(node_name, nodes))
            status.degraded_services.extend(_degraded_names(snapshot, reboots.operation))
        if reboots.window is not None:
            status.window.CopyFrom(to_message(reboots.window, pb.RebootWindow))
            status.next_window_at = window_start(reboots.window, now=self._clock.now())
        return status


def _preview(snapshot: Snapshot, operation: RebootOperation, health: ClusterHealth, now: float) -> pb.RebootPreview:
    obstacle = next(cluster_obstacles(snapshot, operation, health, now=now), None)
    preview = pb.RebootPreview(
        skipped=[to_message(result, pb.RebootResult) for result in operation.results],
        waits_for="" if obstacle is None else obstacle.message,
        degraded_services=_degraded_names(snapshot, operation),
    )
    for position, node in enumerate(filter(None, map(snapshot.node, operation.pending_node_ids))):
        is_simulated = position < SIMULATED_NODES_MAX
        preview.nodes.add(
            node_id=node.id,
            hostname=node_name(node),
            role="leader" if node.id == health.leader_id else "manager" if node.id in health.voter_ids else "worker",
            reboot_reason=node.description.reboot_reason,
            outages=outages(snapshot, operation, node, health, now=now, check=check_caller_waits)
            if is_simulated
            else [_NOT_SIMULATED],
        )
    return preview


def _degraded_names(snapshot: Snapshot, operation: RebootOperation) -> list[str]:
    return sorted(service.spec.name for service in filter(None, map(snapshot.service, operation.degraded_service_ids)))
