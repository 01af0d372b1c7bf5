"""The gRPC service `NodeLogs`, which the node's agent and manager call."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.logs.archive import Eviction, LogArchive, owner_of
from pyswarm.agent_runtime.task_logs.importer import import_logs
from pyswarm.agent_runtime.task_logs.search import StoredLog, export_logs, search_logs
from pyswarm.common.clock import Clock
from pyswarm.common.rules.tasks.log_search import SEARCH_BEGUN, check_search
from pyswarm.proto.v1 import logs_pb2 as pb


class NodeLogsService:
    def __init__(self, inventory: Inventory, archive: LogArchive, clock: Clock) -> None:
        self._inventory = inventory
        self._archive = archive
        self._clock = clock

    async def SearchLogs(self, request: pb.SearchLogsRequest, context: Any) -> AsyncIterator[pb.LogMessage]:
        check_search(request.options.text, request.options.context)
        yield pb.LogMessage(reached=SEARCH_BEGUN)
        logs, evictions = await self._stored_logs()
        logs = [each for each in logs if not each.container_path or not request.selection.only_removed]
        async with aclosing(search_logs(logs, evictions, request)) as messages:
            async for message in messages:
                yield message

    async def ExportLogs(self, request: pb.ExportLogsRequest, context: Any) -> AsyncIterator[pb.LogMessage]:
        logs, evictions = await self._stored_logs()
        if request.only_foreign:
            logs = [each for each in logs if each.owner.node_id]
            evictions = [each for each in evictions if each.owner.node_id]
        async with aclosing(export_logs(logs, evictions)) as messages:
            async for message in messages:
                yield message

    async def ImportLogs(self, messages: AsyncIterator[pb.LogMessage], context: Any) -> pb.ImportLogsResponse:
        await import_logs(self._archive, messages, now=self._clock.now())
        return pb.ImportLogsResponse()

    async def EraseArchive(self, request: pb.EraseArchiveRequest, context: Any) -> pb.EraseArchiveResponse:
        logs, _ = await self._archive.contents()
        await self._archive.erase({each.name for each in logs if each.owner.node_id} if request.only_foreign else None)
        return pb.EraseArchiveResponse()

    async def _stored_logs(self) -> tuple[list[StoredLog], list[Eviction]]:
        archived, evictions = await self._archive.contents()
        root = self._archive.root
        logs = [StoredLog(each.owner, root / each.name, None, True, each.first_at, each.last_at) for each in archived]
        for entry in self._inventory:
            if (owner := owner_of(entry.record)) is not None:
                is_stored = entry.log is not None
                logs.append(StoredLog(owner, root / entry.record.id, entry.directory / "log", is_stored=is_stored))
        return logs, evictions
