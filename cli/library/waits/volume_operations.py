"""Follow an operation on volumes to its end, across changes of leader and restarts of the manager."""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from pyswarm.cli.client.storage.volumes import VolumesClient, connect_volumes
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.operations import describe_operation, member_wait_lines, phase_line
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.retry import RECONNECT, Retries
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.errors import NotFound, NotLeader, Unavailable
from pyswarm.proto.model.volumes import OperationKind, OperationPhase, VolumeOperation

POLL_SECONDS: Final = 0.2

STOP_REQUEST_SECONDS: Final = 3.0
"""By this time, the managers have asked a move's tasks to stop, unless those wait for other members."""


class OperationFollower:
    """Polls an operation, and calls `show` with a line for each new phase. `node_names` maps node ids to names."""

    def __init__(self, settings: Settings, operation: VolumeOperation, show: Callable[[str], None]) -> None:
        self.operation = operation
        self.node_names: dict[str, str] = {}
        self._settings = settings
        self._show = show
        self._last_line = ""
        self._retry = Retries(RECONNECT)
        self._explain_at = math.inf

    async def run(self) -> VolumeOperation:
        """Return the finished operation. Raises Unavailable if no leader answers for a minute."""
        subject, name = describe_operation(self.operation), self.operation.volumes[0].name
        while True:
            try:
                async with connect_volumes(self._settings) as client:
                    return await self._poll(client)
            except (Unavailable, NotLeader) as error:
                await self._retry.wait_or_raise(
                    Unavailable(
                        f"failed to follow {subject}: {error.message}",
                        remedy=f"It continues once the managers have a leader. See `pyswarm volume history {name}`.",
                    )
                )
            except NotFound as error:
                raise NotFound(
                    f"the managers no longer have a record of {subject}",
                    remedy=f"`pyswarm volume history {name}` and `pyswarm events --since 1h` show how it ended.",
                ) from error

    async def _poll(self, client: VolumesClient) -> VolumeOperation:
        for node_id in {self.operation.source_node_id, self.operation.destination_node_id} - {"", *self.node_names}:
            try:
                self.node_names[node_id] = node_name(await client.control.node(node_id))
            except NotFound:
                self.node_names[node_id] = node_id
        while not self.operation.is_finished:
            if (line := phase_line(self.operation, self.node_names)) != self._last_line:
                self._last_line = line
                self._show(line)
                self._explain_at = SYSTEM_CLOCK.monotonic() + STOP_REQUEST_SECONDS
            if SYSTEM_CLOCK.monotonic() >= self._explain_at:
                await self._explain_wait(client)
                self._explain_at = math.inf
            await asyncio.sleep(POLL_SECONDS)
            self.operation = await client.operation(self.operation.id)
            self._retry.reset()
        return self.operation

    async def _explain_wait(self, client: VolumesClient) -> None:
        if self.operation.kind is OperationKind.MOVE and self.operation.phase is OperationPhase.STOPPING:
            listing = await client.control.tasks(node_ids=[self.operation.source_node_id])
            for line in member_wait_lines(self.operation, listing):
                self._show(line)
