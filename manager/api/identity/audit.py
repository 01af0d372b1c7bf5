"""The Audit service: query the audit log, and record requests that do not go through the leader's store."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, ExitStack, aclosing
from functools import partial
from typing import Any, Final

import grpc.aio

from pyswarm.common.audit_record import Operation
from pyswarm.common.clock import Clock
from pyswarm.common.rpc.identity import current_caller, current_user
from pyswarm.manager.api.audit.auditor import Auditor
from pyswarm.manager.api.audit.merge import select_spans
from pyswarm.manager.api.audit.operations import ENGINE_PREFIX, name_of_node, shorten
from pyswarm.manager.api.audit.query import AuditQuery, LogSource
from pyswarm.manager.api.audit.recorder import OpenChannel, Recorder
from pyswarm.manager.api.caller import in_callers_thread
from pyswarm.manager.raft.port import Consensus, Member
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import InvalidArgument, PermissionDenied, Unavailable
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import audit_pb2 as pb
from pyswarm.proto.v1 import audit_pb2_grpc

FOLLOW_SECONDS: Final = 1.0
"""The pause between two passes of a query with `follow`."""

_RECORD_ENGINE_REQUEST: Final = "/pyswarm.v1.Audit/RecordEngineRequest"


class AuditServicer(audit_pb2_grpc.AuditServicer):
    def __init__(
        self,
        *,
        auditor: Auditor,
        recorder: Recorder,
        store: Store,
        consensus: Consensus,
        clock: Clock,
        open_channel: OpenChannel,
    ) -> None:
        self._auditor = auditor
        self._recorder = recorder
        self._store = store
        self._consensus = consensus
        self._clock = clock
        self._open_channel = open_channel

    # -- reading

    async def ListRecords(
        self, request: pb.ListAuditRecordsRequest, context: Any
    ) -> AsyncIterator[pb.ListAuditRecordsResponse]:
        query = AuditQuery(request)
        channels: dict[Member, grpc.aio.Channel] = {}
        async with AsyncExitStack() as stack:
            while True:
                is_last = not request.follow or 0 < request.filter.until <= self._clock.now()
                async with aclosing(query.read_new(await self._sources(channels, stack))) as responses:
                    async for response in responses:
                        yield response
                if is_last:
                    return
                await asyncio.sleep(FOLLOW_SECONDS)

    async def _sources(self, channels: dict[Member, grpc.aio.Channel], stack: AsyncExitStack) -> list[LogSource]:
        """Return the current managers. Channels that `channels` lacks are opened, and closed by `stack`."""
        own, snapshot = self._consensus.self_member, self._store.view
        sources = [LogSource(own.raft_id, name_of_node(snapshot, own.node_id), self._read_own)]
        for member in self._consensus.members():
            if member.raft_id != own.raft_id:
                if member not in channels:
                    channel = self._open_channel(member.api_addr, member.node_id)
                    channels[member] = await stack.enter_async_context(channel)
                read = partial(_read_remote, channels[member])
                sources.append(LogSource(member.raft_id, name_of_node(snapshot, member.node_id), read))
        return sources

    async def ReadLog(self, request: pb.ReadAuditLogRequest, context: Any) -> AsyncIterator[pb.ReadAuditLogResponse]:
        async with aclosing(self._read_own(request)) as responses:
            async for response in responses:
                yield response

    async def _read_own(self, request: pb.ReadAuditLogRequest) -> AsyncGenerator[pb.ReadAuditLogResponse, None]:
        logs = self._auditor.logs
        log = logs.by_name.get(request.log)
        if log is None:
            raise InvalidArgument(f"there is no audit log {request.log!r}", remedy=f"Use {', '.join(logs.by_name)}.")
        # A manager that has installed a snapshot knows of records that it never received.
        committed = self._store.audit_count if log is logs.replicated else 0

        def next_spans() -> list[pb.AuditSpan] | None:
            lines = next(batches, None)
            return None if lines is None else select_spans(lines, request.filter)

        try:
            with ExitStack() as stack:
                batches, last = await in_callers_thread(log.read, stack, after=request.after)
                while (spans := await in_callers_thread(next_spans)) is not None:
                    yield pb.ReadAuditLogResponse(spans=spans)
        except OSError as error:
            raise Unavailable(f"failed to read {error.filename}: {error.strerror}", remedy="Check the disk.") from error
        last, now = max(last, committed), self._clock.now()
        end = pb.AuditSpan(first=last + 1, last=last, first_at=now, last_at=now)
        yield pb.ReadAuditLogResponse(spans=[end], write_error=log.write_error)

    # -- recording

    async def CommitRecord(self, request: pb.CommitAuditRecordRequest, context: Any) -> pb.CommitAuditRecordResponse:
        await self._recorder.commit(shorten(request.action), shorten(request.object))
        return pb.CommitAuditRecordResponse()

    async def RecordEngineRequest(
        self, request: pb.RecordEngineRequestRequest, context: Any
    ) -> pb.CommitAuditRecordResponse:
        if not request.action.startswith(ENGINE_PREFIX):
            raise InvalidArgument(f"the action of a Docker API request must start with {ENGINE_PREFIX!r}")
        action, object = shorten(request.action), shorten(request.object)
        if request.refusal:
            operation = Operation(action, object)
            self._auditor.record_refusal(current_caller(), _RECORD_ENGINE_REQUEST, operation, request.refusal)
        elif (user := current_user()) is None or user.spec.role is UserRole.ADMIN:
            await self._recorder.record(action, object)
        else:
            raise PermissionDenied(f"{action} needs an admin", remedy="Ask an admin to make this request.")
        return pb.CommitAuditRecordResponse()


async def _read_remote(
    channel: grpc.aio.Channel, request: pb.ReadAuditLogRequest
) -> AsyncGenerator[pb.ReadAuditLogResponse, None]:
    call = audit_pb2_grpc.AuditStub(channel).ReadLog(request)
    try:
        async for response in call:
            yield response
    finally:
        call.cancel()
