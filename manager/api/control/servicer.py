"""The Control service: the cluster API for users and tools.

Each method decodes the request, calls a pure function for a plan, writes it, and encodes the response. Reads go through
a read barrier, so they see every write acknowledged before them. All methods except `Watch` and `GetInfo` run on the
leader; `common/rpc/forward.py` forwards them.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Unpack

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.rules.rotation_waits import rotation_warnings
from pyswarm.common.rules.silent_nodes import silent_node_warnings
from pyswarm.common.validation.specs import validate_node_spec
from pyswarm.manager.api.access.checks import permitted
from pyswarm.manager.api.batched_encoding import encode_in_batches
from pyswarm.manager.api.caller import authorize_caller, caller_rights, in_callers_thread, visible_part
from pyswarm.manager.api.control.cluster import ClusterMethods, require_cluster
from pyswarm.manager.api.control.events import stream_events
from pyswarm.manager.api.control.explain import explain, explanation_message
from pyswarm.manager.api.control.folder_search import Survey
from pyswarm.manager.api.control.node_loss import node_loss_report
from pyswarm.manager.api.control.registry_logins import RegistryLoginMethods
from pyswarm.manager.api.control.secrets_and_configs import PayloadMethods
from pyswarm.manager.api.control.stacks import StackMethods
from pyswarm.manager.api.control.tasks import TaskMethods
from pyswarm.manager.api.control.watch import watch_events
from pyswarm.manager.api.control.writes import WriteMethods
from pyswarm.manager.api.encoding_cache import EncodingCache
from pyswarm.manager.api.feature import Feature
from pyswarm.manager.api.listing import ServiceListEncoder, with_reachability
from pyswarm.manager.api.selection import find_nodes, find_services, one_node
from pyswarm.manager.api.servicer import StoreAccess
from pyswarm.manager.core.ca.lifetimes import ca_expiry_warnings
from pyswarm.manager.core.leader.roles import check_demotion
from pyswarm.manager.core.operations.nodes import check_can_be_manager, remove_node
from pyswarm.manager.core.orchestrator.moves.rebalance import PlannedMove, check_can_be_rebalanced, rebalance
from pyswarm.manager.core.tasks.names import name_of_node, task_name
from pyswarm.manager.store.changes import Change, Expect, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import check_understood, from_message, to_message
from pyswarm.proto.errors import FailedPrecondition, OutOfSequence
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import control_pb2_grpc, types_pb2
from pyswarm.proto.version import VERSION

log = get_logger(__name__)


class ControlServicer(
    ClusterMethods,
    PayloadMethods,
    RegistryLoginMethods,
    StackMethods,
    TaskMethods,
    WriteMethods,
    control_pb2_grpc.ControlServicer,
):
    def __init__(
        self,
        *,
        features: Sequence[Feature],
        runtime_socket: Path | None = None,
        survey: Survey | None = None,
        collect_logs: Callable[[str], Awaitable[None]] | None = None,
        **access: Unpack[StoreAccess],
    ) -> None:
        """`runtime_socket` connects to this node's runtime, which queries registries. `survey` asks the nodes.

        `collect_logs` has a node hand over its logs.
        """
        super().__init__(**access)
        self._service_list = ServiceListEncoder(self._store)
        self._listed_nodes = EncodingCache(pb.ListNodesResponse, "nodes", types_pb2.Node)
        self._nodes_of_tasks = EncodingCache(pb.ListTasksResponse, "nodes", types_pb2.Node)
        self._runtime_socket = runtime_socket
        self._features = features
        self._survey = survey
        self._collect_logs = collect_logs

    # -- this manager

    async def GetInfo(self, request: pb.GetInfoRequest, context: Any) -> pb.Info:
        """Return this manager's local view of itself and the cluster. Works without a quorum."""
        snapshot, leadership = self._store.view, self._consensus.leadership
        leader = leadership.leader
        return pb.Info(
            node_id=self._consensus.self_member.node_id,
            cluster_id=snapshot.cluster.id if snapshot.cluster else "",
            leader_node_id=leader.node_id if leader else "",
            leader_addr=leader.api_addr if leader else "",
            is_leader=leadership.is_leader,
            term=leadership.term,
            applied_version=self._consensus.applied_index,
            managers=len(self._consensus.members()),
            nodes=snapshot.count("node"),
            server_version=VERSION,
            warnings=[
                *silent_node_warnings(snapshot.nodes()),
                *ca_expiry_warnings(snapshot, now=self._clock.now()),
                *(rotation_warnings(snapshot.cluster.root_ca, snapshot.nodes()) if snapshot.cluster else ()),
            ],
        )

    # -- nodes

    async def ListNodes(self, request: pb.ListNodesRequest, context: Any) -> Any:
        snapshot = await self._read()
        # Each name is matched against all nodes, which is too slow for the event loop.
        nodes = await in_callers_thread(find_nodes, snapshot, [*request.ids, *request.id_prefixes])
        members, rights = self._consensus.members(), caller_rights()
        self._listed_nodes.forget_removed(self._store.view, Node)
        return await encode_in_batches(
            pb.ListNodesResponse(version=snapshot.version),
            (self._listed_nodes.of(with_reachability(rights.redact(node), members, self._consensus)) for node in nodes),
        )

    async def UpdateNode(self, request: pb.UpdateNodeRequest, context: Any) -> types_pb2.Node:
        spec = from_message(request.spec, NodeSpec)
        validate_node_spec(spec)
        reachable = self._consensus.reachable()

        def update(snapshot: Snapshot) -> Plan:
            node = one_node(snapshot, request.id)
            if request.version and node.version != request.version:
                raise OutOfSequence(f"node {node.id} is at version {node.version}, not {request.version}")
            others: tuple[Change, ...] = ()
            if spec.role is Role.MANAGER:
                check_can_be_manager(node)
            if node.spec.role is Role.MANAGER and spec.role is Role.WORKER:
                check_demotion(snapshot, node.id, reachable)
                # Of two concurrent demotions, the later one is validated against the result of the earlier one.
                others = tuple(Expect("node", m.id, m.version) for m in snapshot.managers() if m.id != node.id)
            is_same = node.spec.availability is spec.availability
            since = node.availability_since if is_same else self._clock.now()
            changed = replace(node, spec=spec, availability_since=since)
            return Plan((*others, Update(changed)), why="the operator changed the node's spec")

        version, plan = await self._writer.update(update)
        written = plan.written(Node, version)
        assert written is not None
        return to_message(with_reachability(written, self._consensus.members(), self._consensus), types_pb2.Node)

    async def RemoveNode(self, request: pb.RemoveNodeRequest, context: Any) -> pb.RemoveNodeResponse:
        def remove(snapshot: Snapshot) -> Plan:
            node = one_node(snapshot, request.id)
            if any(member.node_id == node.id for member in self._consensus.members()):
                raise FailedPrecondition(
                    f"node {node.id} ({node.description.hostname}) is a manager and a member of the consensus group",
                    remedy=f"Demote it first: `pyswarm node demote {node.id}`.",
                )
            return remove_node(snapshot, node.id, force=request.force, now=self._clock.now())

        if request.force and self._collect_logs is not None:  # without it, only a node that is down can be removed
            await self._consensus.read_barrier()
            snapshot = self._store.view
            authorize_caller(snapshot, remove(snapshot).changes)
            await self._collect_logs(one_node(snapshot, request.id).id)
        await self._writer.update(remove)
        return pb.RemoveNodeResponse()

    # -- services

    async def ListServices(self, request: pb.ListServicesRequest, context: Any) -> Any:
        snapshot, rights = await self._read(), caller_rights()
        visible = await visible_part(snapshot, rights)
        return await self._service_list.encode(visible, request, rights.redact, rights=rights, now=self._clock.now())

    async def RebalanceServices(
        self, request: pb.RebalanceServicesRequest, context: Any
    ) -> pb.RebalanceServicesResponse:
        snapshot, rights = await self._read(), caller_rights()
        services = find_services(await visible_part(snapshot, rights), request.ids)
        for service in services if request.ids else ():
            check_can_be_rebalanced(service)
        # Rebalancing tries every move against all nodes, which is too slow for the event loop.
        plan, moves = await in_callers_thread(rebalance, snapshot, services, now=self._clock.now())
        # A restricted service is refused if the request names it, and skipped otherwise.
        changes = plan.changes if request.ids else permitted(rights, snapshot, plan.changes)
        moved = {change.object.id for change in changes if isinstance(change, Update)}
        moves = tuple(move for move in moves if move.task.id in moved)
        if not request.dry_run:
            outcome = await self._writer.write_batch(changes)
            # Skip tasks that changed meanwhile: they are already moving, or have ended, for another reason.
            skipped = {c.object.id for part in outcome.conflicted_parts for c in part.changes if isinstance(c, Update)}
            moves = tuple(move for move in moves if move.task.id not in skipped)
        return pb.RebalanceServicesResponse(
            moves=[_move_message(snapshot, move) for move in moves], version=snapshot.version
        )

    # -- explaining, backup

    async def Explain(self, request: pb.ExplainRequest, context: Any) -> pb.Explanation:
        snapshot = await self._read()
        commits = [(commit.version, commit.events) for commit in self._store.history()]
        # This scans all nodes and tasks, which is too slow for the event loop.
        explanation = await in_callers_thread(
            explain, snapshot, request.name, commits, caller_rights(), self._features, self._clock.now()
        )
        return explanation_message(explanation, snapshot.version)

    async def ExplainNodeLoss(self, request: pb.ExplainNodeLossRequest, context: Any) -> pb.NodeLossReport:
        check_understood(request)
        snapshot, reachable = await self._read(), self._consensus.reachable()
        voters = {member.node_id: member.raft_id in reachable for member in self._consensus.members()}
        return await in_callers_thread(
            node_loss_report, snapshot, request, voters, self._clock, caller_rights(), self._features
        )

    async def Backup(self, request: pb.BackupRequest, context: Any) -> AsyncIterator[pb.BackupMessage]:
        await self._consensus.read_barrier()
        version, chunks = self._store.backup()
        metadata = pb.BackupMessage.Facts(
            cluster_id=require_cluster(self._store.view).id,
            version=version,
            created_at=self._clock.now(),
            server_version=VERSION,
        )
        log.info("backup taken", version=version)
        yield pb.BackupMessage(facts=metadata)
        # All tasks are sorted first, which is too slow for the event loop.
        thread = ThreadPoolExecutor(1, thread_name_prefix="backup")
        try:
            while (chunk := await asyncio.get_running_loop().run_in_executor(thread, next, chunks, None)) is not None:
                yield pb.BackupMessage(piece=chunk)
        finally:
            # Free an abandoned backup's snapshot off the loop too. The thread may still be producing the next chunk.
            thread.submit(chunks.close)
            thread.shutdown(wait=False)

    # -- watching

    async def Events(self, request: pb.EventsRequest, context: Any) -> AsyncIterator[pb.ClusterEvent]:
        async for message in stream_events(self._store, request, self._clock):
            yield message

    async def Watch(self, request: pb.WatchRequest, context: Any) -> AsyncIterator[pb.WatchEvents]:
        async for message in watch_events(self._store, request):
            yield message


def _move_message(snapshot: Snapshot, move: PlannedMove) -> pb.PlannedMove:
    return pb.PlannedMove(
        task_id=move.task.id,
        name=task_name(snapshot, move.task),
        from_node=name_of_node(snapshot, move.task.node_id),
        to_node=name_of_node(snapshot, move.to_node),
    )
