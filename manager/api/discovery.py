"""The Discovery service: service, task and node lists for workers, redacted by public.py."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

from pyswarm.common.rpc.identity import current_caller
from pyswarm.manager.api.batched_encoding import encode_in_batches
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.api.control.tasks import list_tasks
from pyswarm.manager.api.listing import ServiceListEncoder, with_reachability
from pyswarm.manager.api.public import public
from pyswarm.manager.api.selection import find_nodes
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import PermissionDenied, ResourceExhausted
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import control_pb2_grpc, types_pb2

CONCURRENT_LISTS_MAX: Final = 2
"""Limits concurrent listings for workers, to save the leader's threads and memory for its own work."""

CALLS_PER_NODE_MAX: Final = 16
"""Calls running or queued per node, so that one node cannot starve the others."""


class DiscoveryServicer(control_pb2_grpc.DiscoveryServicer):
    def __init__(self, store: Store, consensus: Consensus) -> None:
        self._store = store
        self._consensus = consensus
        self._semaphore = asyncio.Semaphore(CONCURRENT_LISTS_MAX)
        self._calls: Counter[str] = Counter()
        self._service_list = ServiceListEncoder(store)

    async def ListServices(self, request: pb.ListServicesRequest, context: Any) -> Any:
        async with self._reading() as snapshot:
            return await self._service_list.encode(snapshot, request, public)

    async def ListTasks(self, request: pb.ListTasksRequest, context: Any) -> Any:
        async with self._reading() as snapshot:
            listing = await asyncio.to_thread(list_tasks, snapshot, request)
            return await encode_in_batches(
                pb.ListTasksResponse(version=snapshot.version, alike_revisions=listing.alike_revisions),
                tasks=(to_message(public(obj), types_pb2.Task) for obj in listing.tasks),
                revisions=(to_message(public(obj), types_pb2.Revision) for obj in listing.revisions),
                services=(to_message(public(obj), types_pb2.Service) for obj in listing.services),
                networks=(to_message(public(obj), types_pb2.Network) for obj in listing.networks),
            )

    async def ListNodes(self, request: pb.ListNodesRequest, context: Any) -> Any:
        async with self._reading() as snapshot:
            matching = await asyncio.to_thread(find_nodes, snapshot, [*request.ids, *request.id_prefixes])
            members = self._consensus.members()
            nodes = (public(with_reachability(node, members, self._consensus)) for node in matching)
            return await encode_in_batches(
                pb.ListNodesResponse(version=snapshot.version),
                nodes=(to_message(node, types_pb2.Node) for node in nodes),
            )

    @asynccontextmanager
    async def _reading(self) -> AsyncIterator[Snapshot]:
        """Yield a snapshot once a listing slot is free. Raises PermissionDenied, ResourceExhausted."""
        node = current_caller().node_id
        if self._calls[node] >= CALLS_PER_NODE_MAX:
            raise ResourceExhausted(
                f"this node already has {CALLS_PER_NODE_MAX} cluster queries in progress",
                remedy="Send fewer requests concurrently.",
            )
        self._calls[node] += 1
        try:
            await self._consensus.read_barrier()
            async with self._semaphore:
                snapshot = self._store.view
                _check_worker_reads_allowed(snapshot)
                yield snapshot
        finally:
            self._calls[node] -= 1
            if not self._calls[node]:
                del self._calls[node]


def _check_worker_reads_allowed(snapshot: Snapshot) -> None:
    cluster = require_cluster(snapshot)
    if cluster.spec.hidden_from_workers:
        raise PermissionDenied(
            "workers are not allowed to list services in this cluster",
            remedy="`pyswarm update --worker-reads=true` on a manager allows it.",
        )
