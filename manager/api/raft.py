"""The RaftMembership service: managers join and leave the Raft group."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.rpc.identity import current_caller
from pyswarm.common.upgrade_paths import unsupported_upgrade
from pyswarm.manager.raft.port import Consensus, Member
from pyswarm.manager.raft.status import JoinFailure
from pyswarm.manager.store import formats
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied, SwarmError, Unavailable
from pyswarm.proto.model.objects import ManagerStatus, Node
from pyswarm.proto.model.states import Reachability, Role
from pyswarm.proto.v1 import raft_pb2 as pb
from pyswarm.proto.v1 import raft_pb2_grpc

log = get_logger(__name__)

JOIN_FAILURE_SECONDS = 15.0
"""How long a failed join is reported: longer than the next attempt takes to fail, shorter than `node promote` waits."""

Ping = Callable[[str], Awaitable[pb.RaftPingResponse]]
"""Ping the manager at an API address and return its response; raises Unavailable."""


class PingServicer(raft_pb2_grpc.RaftMembershipServicer):
    """Answers the leader's reachability check. A joining manager serves nothing else until it is a member."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id

    async def Join(self, request: pb.RaftJoinRequest, context: Any) -> pb.RaftJoinResponse:
        raise _still_joining()

    async def ListMembers(self, request: pb.RaftListMembersRequest, context: Any) -> pb.RaftJoinResponse:
        raise _still_joining()

    async def Leave(self, request: pb.RaftLeaveRequest, context: Any) -> pb.RaftLeaveResponse:
        raise _still_joining()

    async def Ping(self, request: pb.RaftPingRequest, context: Any) -> pb.RaftPingResponse:
        return pb.RaftPingResponse(node_id=self._node_id, format=formats.FORMAT)


class RaftMembershipServicer(PingServicer):
    """Membership changes, on the leader, one at a time."""

    def __init__(self, *, consensus: Consensus, writer: Writer, ping: Ping) -> None:
        super().__init__(consensus.self_member.node_id)
        self._consensus = consensus
        self._writer = writer
        self._ping = ping
        self._membership_lock = asyncio.Lock()
        self._failed_joins: dict[str, tuple[float, JoinFailure]] = {}
        """By node id, with the time of the failure."""

    def join_failures(self) -> tuple[JoinFailure, ...]:
        self._forget_old_failures()
        return tuple(failure for _, failure in self._failed_joins.values())

    def _forget_old_failures(self) -> None:
        oldest = asyncio.get_running_loop().time() - JOIN_FAILURE_SECONDS
        self._failed_joins = {node_id: entry for node_id, entry in self._failed_joins.items() if entry[0] > oldest}

    async def Join(self, request: pb.RaftJoinRequest, context: Any) -> pb.RaftJoinResponse:
        requested = request.member
        member = Member(requested.raft_id, requested.node_id, requested.raft_addr, requested.api_addr)
        caller = current_caller()
        if caller.node_id != member.node_id:
            raise PermissionDenied(f"node {caller.node_id} asked to add node {member.node_id} as a manager")
        self._forget_old_failures()
        try:
            await self._add(member)
        except FailedPrecondition as error:
            failure = JoinFailure(node_id=member.node_id, message=error.message, remedy=error.remedy)
            self._failed_joins[member.node_id] = (asyncio.get_running_loop().time(), failure)
            raise
        self._failed_joins.pop(member.node_id, None)
        return pb.RaftJoinResponse(members=[message_of(m) for m in self._consensus.members()])

    async def _add(self, member: Member) -> None:
        max_format = await self._ping_joining_manager(member)
        await self._writer.update(lambda snapshot: _check_may_join(snapshot, member, max_format))
        # Catching up may take minutes, so it runs outside the lock while other managers join and leave.
        await self._consensus.bring_up_to_date(member)
        async with self._membership_lock:
            # Check again before it becomes a voter: if it were then shut down, a group of two would lose its quorum.
            await self._writer.update(lambda snapshot: _check_may_join(snapshot, member, max_format))
            for stale in self._consensus.members():
                # A manager that lost its disk returns under a new raft id; the old member will never respond again.
                if stale.node_id == member.node_id and stale.raft_id != member.raft_id:
                    await self._consensus.remove_member(stale.raft_id)
            await self._consensus.add_member(member)
            await self._writer.update(lambda snapshot: _as_manager(snapshot, member))
        log.info("manager joined", node=member.node_id, addr=member.api_addr)

    async def ListMembers(self, request: pb.RaftListMembersRequest, context: Any) -> pb.RaftJoinResponse:
        return pb.RaftJoinResponse(members=[message_of(m) for m in self._consensus.members()])

    async def _ping_joining_manager(self, member: Member) -> int:
        """Ping the joining manager and return the newest store format that it can read.

        An unreachable voter could cost the group its quorum, so this is checked before it is added.
        """
        try:
            response = await self._ping(member.api_addr)
        except SwarmError as error:
            raise FailedPrecondition(
                f"the leader cannot reach the joining manager at {member.api_addr}: {error.message}",
                remedy=f"{member.firewall_remedy} If that address is wrong, correct the node's --advertise-addr.",
            ) from error
        if response.node_id != member.node_id:
            raise FailedPrecondition(
                f"node {response.node_id}, not {member.node_id}, answers at {member.api_addr}",
                remedy="Join with --advertise-addr set to this machine's own address.",
            )
        if response.format < formats.PREVIOUS_FORMAT:
            raise unsupported_upgrade(f"the joining manager at {member.api_addr}")
        return response.format

    async def Leave(self, request: pb.RaftLeaveRequest, context: Any) -> pb.RaftLeaveResponse:
        caller = current_caller()
        node_id = request.node_id or caller.node_id
        if not caller.is_local and caller.node_id != node_id:
            raise PermissionDenied(f"node {caller.node_id} asked to remove node {node_id} from the managers")
        if node_id == self._consensus.self_member.node_id:
            await self._consensus.transfer_leadership()
            raise FailedPrecondition(
                "the leader cannot remove itself, so leadership was handed over first",
                remedy="Retry the request on the new leader.",
            )
        # Record the desired role first. If this leader fails midway, or the caller times out while another manager is
        # being added, the role manager still completes the removal (leader/roles.py).
        await self._writer.update(lambda snapshot: _request_demotion(snapshot, node_id))
        async with self._membership_lock:
            for member in self._consensus.members():
                if member.node_id == node_id:
                    with suppress(NotFound):  # the role manager removed it first
                        await self._consensus.remove_member(member.raft_id)
            await self._writer.update(lambda snapshot: _as_worker(snapshot, node_id))
        log.info("manager left", node=node_id)
        return pb.RaftLeaveResponse()


def _still_joining() -> Unavailable:
    return Unavailable("this manager is still joining the others", remedy="Ask another manager.")


def _check_may_join(snapshot: Snapshot, member: Member, max_format: int) -> Plan:
    """Check that the node may join, and return an empty plan.

    Raises NotFound or FailedPrecondition if the node was removed or demoted while joining, and ManagerTooOld if it
    cannot read the cluster's store format.
    """
    node = _node(snapshot, member)
    formats.check_readable(snapshot, max_format)
    if node.spec.role is Role.WORKER:
        raise FailedPrecondition(
            f"cannot join the managers: the desired role of node {node.id} is worker",
            remedy="To make it a manager: `pyswarm node promote` on an existing manager.",
        )
    return Plan()


def _node(snapshot: Snapshot, member: Member) -> Node:
    node = snapshot.node(member.node_id)
    if node is None:
        raise NotFound(f"node {member.node_id} is not part of this cluster")
    return node


def _as_manager(snapshot: Snapshot, member: Member) -> Plan:
    node = _node(snapshot, member)
    status = ManagerStatus(member.raft_id, member.api_addr, Reachability.REACHABLE, raft_port=member.custom_raft_port)
    changed = replace(node, manager_status=status, role=Role.MANAGER)
    return Plan(() if changed == node else (Update(changed),), why="it joined the consensus group")


def _request_demotion(snapshot: Snapshot, node_id: str) -> Plan:
    node = snapshot.node(node_id)
    if node is None or node.spec.role is Role.WORKER:
        return Plan()
    return Plan(
        (Update(replace(node, spec=replace(node.spec, role=Role.WORKER))),), why="it asked to stop being a manager"
    )


def _as_worker(snapshot: Snapshot, node_id: str) -> Plan:
    node = snapshot.node(node_id)
    if node is None or (node.role is Role.WORKER and node.manager_status is None):
        return Plan()
    return Plan((Update(replace(node, manager_status=None, role=Role.WORKER)),), why="it left the consensus group")


def message_of(member: Member) -> pb.RaftMember:
    return pb.RaftMember(
        raft_id=member.raft_id, node_id=member.node_id, raft_addr=member.raft_addr, api_addr=member.api_addr
    )


def member_of(message: pb.RaftMember) -> Member:
    return Member(message.raft_id, message.node_id, message.raft_addr, message.api_addr)
