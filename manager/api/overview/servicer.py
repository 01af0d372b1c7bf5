"""The Overview service: the dashboard's reads. manager/api/overview decides what they contain."""

from typing import Any

from pyswarm.common.clock import Clock
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.services import ServiceRules
from pyswarm.manager.api.batched_encoding import encode_in_batches
from pyswarm.manager.api.caller import caller_rights, in_callers_thread
from pyswarm.manager.api.listing import masked, status_message, with_reachability
from pyswarm.manager.api.overview.changes import Selection, select
from pyswarm.manager.api.overview.counts import TaskCounter
from pyswarm.manager.api.overview.task_pages import task_page
from pyswarm.manager.api.selection import one_service
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.objects import Service
from pyswarm.proto.v1 import overview_pb2 as pb
from pyswarm.proto.v1 import overview_pb2_grpc, types_pb2


class OverviewServicer(overview_pb2_grpc.OverviewServicer):
    def __init__(self, store: Store, consensus: Consensus, clock: Clock) -> None:
        self._store = store
        self._consensus = consensus
        self._clock = clock

    async def GetOverview(self, request: pb.GetOverviewRequest, context: Any) -> Any:
        snapshot, rights = await self._read(), caller_rights()
        events = self._store.events_between(request.after_version, snapshot.version)
        counter = TaskCounter(snapshot, rights, now=self._clock.now())

        def count() -> tuple[Selection, pb.GetOverviewResponse]:
            selection = select(snapshot, events, rights, all_counts=request.all_counts)
            response = pb.GetOverviewResponse(
                version=snapshot.version,
                is_complete=selection.is_complete,
                removed_ids=selection.removed_ids,
                node_counts=[counter.of_node(node.id) for node in selection.counted_nodes],
            )
            for service in selection.counted_services:
                replicas, health, task_counts = counter.of_service(service)
                response.statuses.append(status_message(service, replicas, masked(health, rights)))
                response.service_counts.append(task_counts)
            return selection, response

        # This may scan all tasks, which is too slow for the event loop.
        selection, counts = await in_callers_thread(count)
        members = self._consensus.members()
        nodes = (with_reachability(rights.redact(node), members, self._consensus) for node in selection.nodes)
        return await encode_in_batches(
            counts,
            nodes=(to_message(node, types_pb2.Node) for node in nodes),
            services=(to_message(rights.redact(service), types_pb2.Service) for service in selection.services),
        )

    async def ListTaskPage(self, request: pb.ListTaskPageRequest, context: Any) -> Any:
        snapshot, rights = await self._read(), caller_rights()
        tasks, total = await in_callers_thread(task_page, snapshot, rights, request)
        restarts = await in_callers_thread(TaskCounter(snapshot, rights, now=self._clock.now()).restarts_among, tasks)
        revisions = filter(None, map(snapshot.revision, sorted({task.revision_id for task in tasks})))
        nodes = filter(None, map(snapshot.node, sorted({task.node_id for task in tasks})))
        services = filter(None, map(snapshot.service, sorted({task.service_id for task in tasks})))
        return await encode_in_batches(
            pb.ListTaskPageResponse(total=total, restarts=restarts),
            tasks=(to_message(rights.redact(task), types_pb2.Task) for task in tasks),
            revisions=(to_message(rights.redact(revision), types_pb2.Revision) for revision in revisions),
            nodes=(to_message(rights.redact(node), types_pb2.Node) for node in nodes),
            services=(to_message(rights.redact(service), types_pb2.Service) for service in services),
        )

    async def GetRestriction(self, request: pb.GetRestrictionRequest, context: Any) -> pb.GetRestrictionResponse:
        snapshot, rights = await self._read(), caller_rights()
        service = one_service(snapshot, request.service_id, rights.can_see)
        return pb.GetRestrictionResponse(reason="" if rights.is_admin else _restriction(snapshot, rights, service))

    async def _read(self) -> Snapshot:
        await self._consensus.read_barrier()
        return self._store.view


def _restriction(snapshot: Snapshot, rights: Rights, service: Service) -> str:
    refusal = next(ServiceRules(rights, snapshot).change_refusals(service), None)
    return "" if refusal is None else refusal.message
