"""The PathChecks service: have the caller's agent and a few others probe each other, and return what they saw.

Runs on the leader and stores nothing. The agents' side is worker/network/datapath/path_check.py, and
cli/library/path_checks/path_findings.py draws the conclusions.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.identity import current_caller
from pyswarm.common.rules.network.nat import tunnel_destination
from pyswarm.common.rules.network.path_checks import caller_seen_by
from pyswarm.common.rules.network.path_encryption import why_unable
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import PATH_CHECKS
from pyswarm.manager.core.dispatcher.networks.data_paths import printable_line
from pyswarm.manager.core.dispatcher.serving.identity_guard import source_of
from pyswarm.manager.core.tasks.encrypted_paths import encrypts_paths
from pyswarm.manager.core.tasks.managed_objects import is_managed
from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import ResourceExhausted, SwarmError, not_a_member
from pyswarm.proto.model.networks import BRIDGE, DEFAULT_DATA_PATH_PORT, DataPath
from pyswarm.proto.model.objects import Network, Node, Service
from pyswarm.proto.model.states import NodeState, PublishMode
from pyswarm.proto.paths import RAFT_PORT
from pyswarm.proto.v1 import path_checks_pb2 as pb
from pyswarm.proto.v1 import path_checks_pb2_grpc

PEERS_MAX: Final = 8
CHECKS_MAX: Final = 32

LISTEN_SECONDS: Final = 3.4
"""Long enough for TCP to send three SYNs."""

START_SECONDS: Final = 2.0
"""If an agent starts later than this, the other end may have stopped listening, and silence proves nothing."""

_ANSWER_SECONDS: Final = 7.0


class PathChecksServicer(path_checks_pb2_grpc.PathChecksServicer):
    def __init__(self, store: Store, query_node: Callable[[str, bytes], Awaitable[bytes]], *, own_id: str) -> None:
        self._store = store
        self._query_node = query_node
        self._own_id = own_id
        self._callers: set[str] = set()

    async def CheckPaths(self, request: pb.CheckPathsRequest, context: Any) -> pb.CheckPathsResponse:
        caller = current_caller()
        if caller.node_id in self._callers or len(self._callers) >= CHECKS_MAX:
            raise ResourceExhausted("the leader is busy with other path checks", remedy="Try again in a few seconds.")
        self._callers.add(caller.node_id)
        try:
            response = await self.check(caller.node_id)
        finally:
            self._callers.remove(caller.node_id)
        response.caller_address = source_of(caller)
        return response

    async def check(self, node_id: str) -> pb.CheckPathsResponse:
        snapshot = self._store.view
        if (node := snapshot.node(node_id)) is None or snapshot.cluster is None:
            raise not_a_member(node_id)
        peers = choose_peers(node, snapshot.nodes(), leader_id=self._own_id)
        response = pb.CheckPathsResponse(
            own=_end_of(node),
            peers=(_peer_end(peer, caller=node) for peer in peers),
            data_path_port=snapshot.cluster.spec.data_path_port or DEFAULT_DATA_PATH_PORT,
            has_unencrypted_traffic=_has_unencrypted_traffic(snapshot),
            encrypts_paths=encrypts_paths(snapshot),
        )
        for end in (response.own, *response.peers):
            end.name = node_reference(snapshot, end.node_id)
        ends = [end for end, peer in zip(response.peers, peers, strict=True) if _can_check(peer)]
        if ends and _can_check(node):
            await self._ask_all(response.own, ends, response.data_path_port)
        return response

    async def _ask_all(self, own: pb.PathEnd, peers: Sequence[pb.PathEnd], port: int) -> None:
        check_id = SYSTEM_ENTROPY.new_id()
        async with asyncio.TaskGroup() as group:
            for end, others in ((own, peers), *((peer, [caller_seen_by(peer, own)]) for peer in peers)):
                query = pb.PathCheckQuery(
                    check_id=check_id, own=end, peers=others, data_path_port=port, timeout_seconds=LISTEN_SECONDS
                )
                group.create_task(self._ask(end, query), name="path-query")

    async def _ask(self, end: pb.PathEnd, query: pb.PathCheckQuery) -> None:
        """Set the outcome of `end`."""
        now = asyncio.get_running_loop().time
        asked_at = now()
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                end.report.ParseFromString(await self._query_node(end.node_id, query.SerializeToString()))
        except TimeoutError:
            end.error = f"node {end.name} did not answer the leader"
        except SwarmError as error:
            end.error = printable_line(error.message)
        else:
            has_heard_all = all(end.report.peers[peer.node_id].received_udp_ports for peer in query.peers)
            if not has_heard_all and now() - asked_at - end.report.elapsed_seconds > START_SECONDS:
                end.error = f"node {end.name} was too slow to take part"


def choose_peers(own: Node, nodes: Iterable[Node], *, leader_id: str) -> list[Node]:
    """Return the leader, nodes at the address of `own`, and then nodes from as many subnets as possible (pure)."""
    if not (own_address := _data_address(own)):
        return []
    others = (node for node in nodes if node.id != own.id and node.status.state is NodeState.READY)
    subnet_sizes: Counter[tuple[str, bool]] = Counter()

    def rank(node: Node) -> tuple[bool, bool, bool, int]:
        # Managers often have a security group of their own.
        subnet = _data_address(node).rpartition(".")[0], node.manager_status is None
        subnet_sizes[subnet] += 1
        return node.id != leader_id, _data_address(node) != own_address, not _can_check(node), subnet_sizes[subnet]

    return sorted(filter(_data_address, others), key=rank)[:PEERS_MAX]


def _can_check(node: Node) -> bool:
    return PATH_CHECKS in node.description.features


def _data_address(node: Node) -> str:
    return _data_path(node).address


def _data_path(node: Node) -> DataPath:
    return node.description.data_path or DataPath()


def _peer_end(peer: Node, *, caller: Node) -> pb.PathEnd:
    end = _end_of(peer)
    end.data_address = tunnel_destination(sender=_data_path(caller), receiver=_data_path(peer))
    end.caller_data_address = tunnel_destination(sender=_data_path(peer), receiver=_data_path(caller))
    return end


def _end_of(node: Node) -> pb.PathEnd:
    data_address, manager = _data_address(node), node.manager_status
    cause = why_unable(node.description, node_name(node))
    return pb.PathEnd(
        node_id=node.id,
        address=node.status.addr or data_address,
        data_address=data_address,
        local_address=_data_path(node).local_address,
        plain_reason="" if cause is None else cause.reason,
        plain_remedy="" if cause is None else cause.remedy,
        api_ports=() if manager is None else manager.ports[:2],
        raft_port=0 if manager is None else manager.raft_port or RAFT_PORT,
    )


def _has_unencrypted_traffic(snapshot: Snapshot) -> bool:
    specs = (network.spec for network in snapshot.all(Network))
    if any(spec.driver != BRIDGE and not spec.config_only and not spec.is_encrypted for spec in specs):
        return True
    return any(_may_get_cleartext_from_mesh(service) for service in snapshot.services())


def _may_get_cleartext_from_mesh(service: Service) -> bool:
    if is_managed(service.spec):
        return False  # what the proxy's ports carry depends on the other services' routes
    has_http_route = any(route.protocol == "http" for route in service.spec.endpoint_spec.routes)
    return has_http_route or any(port.publish_mode is PublishMode.INGRESS for port in service.ports)
