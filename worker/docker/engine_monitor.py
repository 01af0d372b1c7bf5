"""Watch Docker Engine for the agent: wait for it, and report an outage as a node condition.

Without `live-restore`, the Engine stops its containers when it shuts down or restarts after a crash, and the agent may
get no event. After `ABANDON_SECONDS` the agent therefore ends its session, and the managers replace the node's tasks.
If the Engine merely hangs, its containers keep running, so their tasks stay assigned.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.conditions import DAEMON_UNRESPONSIVE, NodeCondition
from pyswarm.worker.conditions.monitor import ConditionMonitor, Findings, Probe
from pyswarm.worker.docker.engine.client import EngineClient
from pyswarm.worker.docker.engine.errors import ENGINE_LOG_REMEDY
from pyswarm.worker.docker.engine.info import EngineInfo

log = get_logger(__name__)

RETRY_SECONDS: Final = 1.0
RESPONSE_SECONDS: Final = 3.0
ABANDON_SECONDS: Final = 30.0
"""How long the Engine may be down. This exceeds a restart, in which it gives its containers 10 s to stop."""

ReportProblem = Callable[[SwarmError | None], Awaitable[None]]


async def wait_for_engine(client: EngineClient, report: ReportProblem) -> EngineInfo:
    """Return the Engine's description once it responds and a node can use it."""
    last_message = ""
    while True:
        try:
            info = await client.check()
        except SwarmError as error:
            if error.message != last_message:
                log.warning("waiting for Docker Engine", reason=error.message, remedy=error.remedy)
            last_message = error.message
            await report(error)
            await asyncio.sleep(RETRY_SECONDS)
        else:
            await report(None)
            return info


class EngineMonitor:
    """`info` is Docker Engine's description from when the agent started."""

    def __init__(self, client: EngineClient, info: EngineInfo, report: ReportProblem) -> None:
        self._client, self._info, self._report = client, info, report
        self._timeout_error = Unavailable(
            f"Docker Engine at {client.address} does not respond", remedy=ENGINE_LOG_REMEDY
        )
        self._conditions = ConditionMonitor([Probe("engine", self._probe, lambda: _findings(self._timeout_error))])
        self._is_responding = True
        self._down_since: float | None = None
        self.has_changed = asyncio.Event()
        """Set if the Engine has come back with a different description, for example after an upgrade."""
        self.is_abandoned = asyncio.Event()
        """Set once Docker Engine has been down so long that its containers are considered lost."""

    def conditions(self) -> Findings:
        return self._conditions.conditions()

    async def run(self) -> None:
        await self._conditions.run()

    async def responds(self) -> bool:
        return not await self._probe(set())

    async def _probe(self, _active: set[str]) -> Findings:
        try:
            async with asyncio.timeout(RESPONSE_SECONDS):
                # Not /info or /version, for which the Engine starts several processes.
                await self._client.get_list("/containers/json", action="list containers", query={"limit": "1"})
            if not self._is_responding and await self._client.info() != self._info:
                self.has_changed.set()
        except TimeoutError:
            self._down_since = None
            return await self._failed(self._timeout_error)
        except SwarmError as error:
            self._record_down()
            return await self._failed(error)
        if not self._is_responding:
            await self._report(None)
        self._is_responding, self._down_since = True, None
        return ()

    def _record_down(self) -> None:
        now = asyncio.get_running_loop().time()
        if self._down_since is None:
            self._down_since = now
        elif now - self._down_since >= ABANDON_SECONDS and not self._info.has_live_restore:
            self.is_abandoned.set()

    async def _failed(self, error: SwarmError) -> Findings:
        self._is_responding = False
        await self._report(error)
        return _findings(error)


def _findings(error: SwarmError) -> Findings:
    return (NodeCondition(DAEMON_UNRESPONSIVE, error.message, error.remedy or ENGINE_LOG_REMEDY),)
