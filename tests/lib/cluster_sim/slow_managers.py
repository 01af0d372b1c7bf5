"""Managers with a limited processing capacity, and an agent whose requests queue for it and time out.

A request waits for the manager that its agent is connected to, and then for the leader. The agent has the timeouts and
retry delays of the real one, and tries the next manager after a timeout, so a slow leader causes reconnects that cost
more than the heartbeats they replace. Costs are those of a cluster about ten times as large as the simulated one.
"""

import asyncio
import random
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from lib.cluster_sim.agent import SimAgent

from pyswarm.common.heartbeat_timing import (
    QUEUED_NOTICE_SECONDS,
    heartbeat_timeout_seconds,
    is_prompt,
    reconnect_backoff,
    session_open_seconds,
)
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.node_watch import SessionEnd
from pyswarm.proto.errors import Unavailable

MESSAGE_SECONDS = 0.004
"""The processor time of a heartbeat, a report or an assignment, on each machine that it passes."""

OPEN_SECONDS = 0.04
"""The processor time of a TLS handshake and a session's first messages."""

COMMIT_SECONDS = 0.005
COMMIT_BYTES_PER_SECOND = 200_000


class Processor:
    """A machine that serves one request at a time, in order. Also the `HOST` of the tasks that stall with it."""

    def __init__(self) -> None:
        self.speed = 1.0
        """The share of the processor that other programs leave."""
        self.is_paused = False
        self.backlog: deque[asyncio.Handle] = deque()
        self._queue = asyncio.Lock()
        self._runs = asyncio.Event()
        self._runs.set()

    async def serve(self, seconds: float) -> None:
        """Queue for so much processor time. A request that is abandoned while it is served has wasted it."""
        async with self._queue:
            await asyncio.sleep(seconds / self.speed)
            await self._runs.wait()

    async def stall(self, seconds: float) -> None:
        """Stop the process, as SIGSTOP does."""
        self.is_paused = True
        self._runs.clear()
        try:
            await asyncio.sleep(seconds)
        finally:
            self.is_paused = False
            self._runs.set()
            loop: Any = asyncio.get_running_loop()
            loop.resume(self)

    def job_seconds(self, *, is_snapshot_thread: bool) -> tuple[float, float]:
        return 0.0, 0.0


class Managers:
    """Three managers, of which the first leads."""

    def __init__(self) -> None:
        self.machines = [Processor() for _ in range(3)]
        self.disk_seconds = 0.0
        """What each commit takes in addition."""
        self.timeouts = 0
        """How often an agent has given a request up."""

    @property
    def leader(self) -> Processor:
        return self.machines[0]

    def elect(self, rng: random.Random) -> None:
        rng.shuffle(self.machines)

    async def serve(self, through: Processor, seconds: float) -> None:
        """Serve a request that arrives at one of the machines."""
        if through is not self.leader:
            await through.serve(seconds)
        await self.leader.serve(seconds)

    async def commit(self, size: int) -> None:
        await self.leader.serve(COMMIT_SECONDS + size / COMMIT_BYTES_PER_SECOND)
        await asyncio.sleep(self.disk_seconds)


class QueueingAgent(SimAgent):
    def __init__(self, *arguments: Any, managers: Managers, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.starved_seconds = 0.0
        """How long at most the agent waits for its own machine's processor before each heartbeat and each attempt."""
        self._managers = managers
        self._addresses = deque(self._rng.sample(managers.machines, len(managers.machines)))
        self._period = 0.5
        self._attempts = 0
        self._unanswered = 0

    def _retry_seconds(self) -> float:
        self._attempts += 1
        return reconnect_backoff(self._period).delay_seconds(self._attempts - 1, self._rng.random())

    async def _open(self, edge: Dispatcher) -> tuple[str, SessionEnd]:
        await self._starve()
        async with self._timeout(session_open_seconds(self._attempts, self._period)):
            await self._request(edge, OPEN_SECONDS)
        # As the servicer does, while the registration is being written.
        opening = asyncio.create_task(super()._open(edge))
        try:
            while not (await asyncio.wait([opening], timeout=QUEUED_NOTICE_SECONDS))[0]:
                edge.nodes.note_waiting(self.node_id)
        finally:
            opening.cancel()
        session = opening.result()
        self._attempts, self._period = 0, edge.nodes.period_seconds
        return session

    async def _heartbeats(self, edge: Dispatcher, session_id: str) -> None:
        now = asyncio.get_running_loop().time
        while True:
            await asyncio.sleep(self._period)
            await self._starve()
            began, timeout = now(), heartbeat_timeout_seconds(self._period, self._unanswered)
            self._unanswered += 1
            async with self._timeout(timeout):
                await self._request(edge, MESSAGE_SECONDS)
            edge.nodes.beat(self.node_id, session_id)
            self._period = edge.nodes.period_seconds
            self._unanswered = 0 if is_prompt(now() - began, self._period) else self._unanswered - 1

    async def _same(self, edge: Dispatcher) -> None:
        await self._request(edge, MESSAGE_SECONDS)

    async def _receive(self) -> None:
        await self._managers.serve(self._addresses[0], MESSAGE_SECONDS)

    async def _request(self, edge: Dispatcher, seconds: float) -> None:
        await self._managers.serve(self._addresses[0], seconds)
        await super()._same(edge)

    async def _starve(self) -> None:
        if self.starved_seconds:
            await asyncio.sleep(self._rng.uniform(0, self.starved_seconds))

    @asynccontextmanager
    async def _timeout(self, seconds: float) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(seconds):
                yield
        except TimeoutError as error:
            self._managers.timeouts += 1
            self._addresses.rotate()
            raise Unavailable("no answer") from error
