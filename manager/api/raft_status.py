"""The RaftOperations service: Raft status, served by any manager, with or without a quorum.

Fetches the other members' reports concurrently under one deadline, and lists the members that do not respond.
manager/raft/status.py combines the reports.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from msgspec.structs import replace

from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.status import MemberReport, RaftRole, group_status
from pyswarm.manager.store.checkpoints import Checkpoint
from pyswarm.manager.store.store import Store
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import raft_pb2 as pb
from pyswarm.proto.v1 import raft_pb2_grpc

CONFIRM_TIMEOUT_SECONDS = 1.0
"""A leader that no majority acknowledges within this time has no quorum. Longer than an election timeout."""

REPORT_TIMEOUT_SECONDS = 2.0
"""A member that takes longer to send its report counts as unresponsive."""

FetchReport = Callable[[str], Awaitable[pb.RaftMemberReport]]
"""Fetch the report of the manager at this API address; raises SwarmError."""


class RaftOperationsServicer(raft_pb2_grpc.RaftOperationsServicer):
    def __init__(
        self,
        *,
        report: Callable[[], MemberReport],
        confirm: Callable[[], Awaitable[object]],
        rotate_key: Callable[[], Awaitable[int]],
        members: Callable[[], Sequence[Member]],
        store: Store,
        fetch_report: FetchReport,
    ) -> None:
        """`confirm` returns once a majority has confirmed this manager's leadership, or raises SwarmError."""
        self._report = report
        self._confirm = confirm
        self._rotate_key = rotate_key
        self._members = members
        self._store = store
        self._fetch_report = fetch_report

    async def Report(self, request: pb.RaftReportRequest, context: Any) -> pb.RaftMemberReport:
        return to_message(await self._local_report(), pb.RaftMemberReport)

    async def ListCheckpoints(self, request: pb.RaftCheckpointsRequest, context: Any) -> pb.RaftCheckpoints:
        checkpoints = await checkpoints_of(self._store)
        return pb.RaftCheckpoints(checkpoints=[to_message(c, pb.RaftCheckpoint) for c in checkpoints])

    async def RotateDataKey(self, request: pb.RaftRotateDataKeyRequest, context: Any) -> pb.RaftRotateDataKeyResponse:
        return pb.RaftRotateDataKeyResponse(older_keys=await self._rotate_key())

    async def GetStatus(self, request: pb.RaftStatusRequest, context: Any) -> pb.RaftStatusResponse:
        local_member = self._report().member
        members = self._members()
        others = [member for member in members if member.raft_id != local_member.raft_id]
        local_report, answers = await asyncio.gather(
            self._local_report(), asyncio.gather(*(self._report_of(member) for member in others))
        )
        reports = [local_report, *(answer for answer in answers if isinstance(answer, MemberReport))]
        status = group_status(members, reports, collector=local_member)
        failures = zip(others, answers, strict=True)
        return pb.RaftStatusResponse(
            group=to_message(status, pb.RaftGroupStatus),
            node_id=local_member.node_id,
            hostnames={m.node_id: self._hostname(m.node_id) for m in members},
            failures={m.node_id: str(answer) for m, answer in failures if isinstance(answer, str)},
        )

    async def _local_report(self) -> MemberReport:
        """Return this member's report. A leader first confirms its quorum instead of trusting recent replies."""
        if self._report().role is not RaftRole.LEADER:
            return self._report()
        try:
            await self._confirm()
        except SwarmError:
            # A lost quorum is part of the report, not an error.
            return replace(self._report(), has_quorum=False)
        return self._report()

    async def _report_of(self, member: Member) -> MemberReport | str:
        """Return the member's report, or why there is none."""
        try:
            async with asyncio.timeout(REPORT_TIMEOUT_SECONDS):
                report = from_message(await self._fetch_report(member.api_addr), MemberReport)
        except TimeoutError:
            return f"{member.api_addr} did not answer within {REPORT_TIMEOUT_SECONDS:g} s"
        except SwarmError as error:
            return error.message
        if report.member.raft_id != member.raft_id:
            return f"another manager answers at {member.api_addr}: node {report.member.node_id}"
        return report

    def _hostname(self, node_id: str) -> str:
        node = self._store.view.node(node_id)
        return node.description.hostname if node is not None else ""


async def checkpoints_of(store: Store) -> tuple[Checkpoint, ...]:
    """Return the store's checkpoints, yielding to the event loop while the digests are computed."""
    while store.prepare_checkpoints():  # noqa: ASYNC110 - each iteration does work; this is not polling
        await asyncio.sleep(0)
    return store.checkpoints()
