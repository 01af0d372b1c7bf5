"""Take over the logs of a node that leaves or is removed. The leader stores them in its own node's archive."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.identity import check_caller
from pyswarm.common.rpc.limits import LOG_HANDOVER_SECONDS
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.api.logs import LogBroker
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, SwarmError
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1.logs_pb2_grpc import NodeLogsStub

log = get_logger(__name__)

ANSWER_SECONDS = 2.0
"""How long a node has to begin. One that hangs is a common reason for removing it."""
_SOURCE_BYTES_MAX = 64 * 1024


class _Request:
    def __init__(self) -> None:
        self.has_begun = asyncio.Event()
        self.has_ended = asyncio.Event()


class LogHandover:
    def __init__(self, broker: LogBroker, runtime_socket: Path, store: Store, writer: Writer, own_id: str) -> None:
        self._broker = broker
        self._runtime_socket = runtime_socket
        self._store = store
        self._writer = writer
        self._own_id = own_id
        self._requests: dict[str, _Request] = {}

    async def collect(self, node_id: str) -> None:
        """Have a connected node hand over its logs. Returns after a short time, however far it has come."""
        node = self._store.view.node(node_id)
        if node is None or node.description.runtime or not self._broker.request_handover(node_id):
            return
        request = self._requests.setdefault(node_id, _Request())
        try:
            with suppress(TimeoutError):  # the removal records that logs are lost
                await asyncio.wait_for(request.has_begun.wait(), ANSWER_SECONDS)
                await asyncio.wait_for(request.has_ended.wait(), LOG_HANDOVER_SECONDS)
        finally:
            self._requests.pop(node_id, None)

    async def receive(self, node_id: str, messages: AsyncIterator[pb.HandOverLogsMessage]) -> None:
        node, own = self._store.view.node(node_id), self._store.view.node(self._own_id)
        if node is None or own is None or node_id == self._own_id or own.spec.role is not Role.MANAGER:
            raise FailedPrecondition("no other manager leads the cluster", remedy="Try again after the election.")

        request = self._requests.get(node_id, _Request())
        request.has_begun.set()
        try:
            is_complete = await self._import(node, messages)
            # If its removal was interrupted, the node stays and writes more.
            is_going = is_lost(node) or node_id in self._requests
            if is_complete and is_going:
                await self._writer.update(lambda snapshot: _record_handover(snapshot, node_id))
                log.info("took over a node's logs", node=node_id)
        finally:
            request.has_ended.set()

    async def _import(self, node: Node, messages: AsyncIterator[pb.HandOverLogsMessage]) -> bool:
        """Return whether the node has sent everything."""
        is_complete = False
        failures: list[SwarmError] = []

        async def stamped() -> AsyncIterator[pb.LogMessage]:
            nonlocal is_complete
            try:
                async for message in messages:
                    check_caller()
                    is_complete = message.is_complete
                    if message.message.HasField("source"):
                        _stamp(self._store.view, node, message.message.source)
                    yield message.message
            except SwarmError as error:
                failures.append(error)  # gRPC would only cancel the call

        async with open_unix_channel(self._runtime_socket) as channel:
            await NodeLogsStub(channel).ImportLogs(stamped())
        if failures:
            raise failures[0]
        return is_complete


def _stamp(snapshot: Snapshot, sender: Node, source: pb.LogSource) -> None:
    """A log comes from its sender, unless it names a node that has gone, for which a former manager held it."""
    if source.ByteSize() > _SOURCE_BYTES_MAX:
        source.details = ""
    if source.ByteSize() > _SOURCE_BYTES_MAX:
        raise InvalidArgument("a log's description is too long", remedy="Upgrade the node.")
    origin = snapshot.node(source.node_id)
    was_removed = snapshot.cluster is not None and source.node_id in snapshot.cluster.blacklist
    has_left = origin is not None and origin.has_handed_over_logs
    if not (was_removed or has_left):
        source.node_id, source.node_name = sender.id, node_name(sender)


def _record_handover(snapshot: Snapshot, node_id: str) -> Plan:
    node = snapshot.node(node_id)
    if node is None or not can_store(snapshot, "Node.has_handed_over_logs"):
        return Plan()
    return Plan((Update(replace(node, has_handed_over_logs=True)),), why="a node has handed over its logs")
