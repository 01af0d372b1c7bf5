"""gRPC servicer of the Usage service. Only the leader has samples, so other managers forward these calls."""

from math import nan
from typing import Any

from pyswarm.common.clock import Clock, wall_offset
from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.features.usage.collector import LeaderUsage, UsageCollector
from pyswarm.manager.features.usage.history import POINTS_MAX, STEP_SECONDS
from pyswarm.manager.features.usage.query import UsageQuery, find_named
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.store import Store
from pyswarm.manager.time_slices import run_sliced
from pyswarm.proto.v1 import usage_pb2 as pb
from pyswarm.proto.v1 import usage_pb2_grpc


class UsageServicer(usage_pb2_grpc.UsageServicer):
    def __init__(self, *, store: Store, consensus: Consensus, clock: Clock, usage: LeaderUsage) -> None:
        self._store = store
        self._consensus = consensus
        self._clock = clock
        self._usage = usage

    async def GetUsage(self, request: pb.GetUsageRequest, context: Any) -> pb.GetUsageResponse:
        collector = await self._collector()
        summary = await collector.summary()
        query = UsageQuery(
            request, caller_rights(), snapshot=self._store.view, summary=summary, oom_kills=collector.oom_kills.totals
        )
        return await run_sliced(query.answer(), self._clock)

    async def GetUsageHistory(self, request: pb.GetUsageHistoryRequest, context: Any) -> pb.GetUsageHistoryResponse:
        history, rights = (await self._collector()).history, caller_rights()
        services, nodes = await run_sliced(
            find_named(self._store.view, rights, services=request.services, nodes=request.nodes), self._clock
        )
        count, offset = request.max_points or POINTS_MAX, wall_offset(self._clock)
        response = pb.GetUsageHistoryResponse(
            times=[at + offset for at in history.times(count)],
            step_seconds=STEP_SECONDS,
            services=[history.series(service.id, count) for service in services],
            nodes=[history.series(node.id, count) for node in nodes],
        )
        if rights.scope is not None:
            for series in response.nodes:  # these counts include other stacks' tasks
                series.running_tasks[:] = [nan] * len(response.times)
        return response

    async def _collector(self) -> UsageCollector:
        """A leader that has lost its quorum must not answer: its nodes may report to a new leader."""
        await self._consensus.read_barrier()
        return self._usage.collector
