"""Record an action that changes nothing in the store, such as reading a join token, before it takes place."""

import asyncio
from collections.abc import Callable
from typing import Final

import grpc.aio
import msgspec

from pyswarm.common.audit_record import Operation
from pyswarm.common.log import get_logger
from pyswarm.common.rpc.identity import CALLER_KEY, FORWARDED_KEY, current_caller
from pyswarm.manager.api.audit.auditor import Auditor
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import (
    DISK_FULL_REMEDY,
    NoLeader,
    ResourceExhausted,
    SwarmError,
)
from pyswarm.proto.v1 import audit_pb2, audit_pb2_grpc

log = get_logger(__name__)

COMMIT_SECONDS: Final = 3.0

OpenChannel = Callable[[str, str], grpc.aio.Channel]
"""Opens a channel to another manager's API, given its address and its node id, which the certificate must match."""


class Recorder:
    def __init__(
        self, *, auditor: Auditor, store: Store, writer: Writer, consensus: Consensus, open_channel: OpenChannel
    ) -> None:
        self._auditor = auditor
        self._store = store
        self._writer = writer
        self._consensus = consensus
        self._open_channel = open_channel

    async def record(self, action: str, object: str = "") -> None:
        """Commit a record of the current caller. Without a quorum, sync it to this disk instead.

        An administrator needs `--host` most when the quorum is lost. Raises ResourceExhausted if neither works.
        """
        try:
            return await self._commit_on_leader(action, object)
        except SwarmError as error:
            log.warning("failed to commit an audit record; storing it locally", action=action, reason=error.message)
        local = self._auditor.logs.local
        local.append(self._auditor.records_of([Operation(action, object)]))
        await asyncio.to_thread(local.sync)
        if local.write_error:
            raise ResourceExhausted(
                f"{action} must be recorded in the audit log, but this manager {local.write_error}",
                remedy=DISK_FULL_REMEDY,
            )
        return None

    def record_refusal(self, action: str, object: str, error: SwarmError) -> None:
        """Record a refusal with its object, which the auth interceptor's own record would not name."""
        self._auditor.on_operation_refused(Operation(action, object), error)

    async def commit(self, action: str, object: str) -> None:
        """Commit a record of the current caller on this manager, the leader. Raises like `Writer.write`."""
        records = self._auditor.records_of([Operation(action, object)])
        await self._writer.write_audit(records, timeout_seconds=COMMIT_SECONDS)

    async def _commit_on_leader(self, action: str, object: str) -> None:
        leadership = self._consensus.leadership
        if leadership.is_leader:
            await self.commit(action, object)
            return
        if leadership.leader is None:
            raise NoLeader("the cluster has no leader")
        metadata = ((FORWARDED_KEY, "1"), (CALLER_KEY, msgspec.msgpack.encode(current_caller())))
        request = audit_pb2.CommitAuditRecordRequest(action=action, object=object)
        async with self._open_channel(leadership.leader.api_addr, leadership.leader.node_id) as channel:
            await audit_pb2_grpc.AuditStub(channel).CommitRecord(request, metadata=metadata, timeout=COMMIT_SECONDS)
