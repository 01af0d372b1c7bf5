"""The workers' calls to the leader. A request can be late, lost or repeated, and a response late or lost."""

import asyncio
from collections.abc import Callable
from contextvars import Context
from random import Random
from typing import Any

from pyswarm.proto.errors import SwarmError, Unavailable

LATENCY_SECONDS = 0.01


class Network:
    """`held` has the (node id, kind of call) whose requests wait in the network until they are removed from it."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self.fault_rate = 0.0
        self.has_quorum = True
        self.isolated: set[str] = set()
        self.held: set[tuple[str, str]] = set()

    async def call(
        self, node_id: str, kind: str, handler: Callable[..., Any], *arguments: Any, timeout_seconds: float
    ) -> Any:
        """A request can still arrive after its caller has given up or lost power.

        A pool report does not, and is not repeated: the leader relies on one being sent at a time, with a deadline.
        """
        loop = asyncio.get_running_loop()
        response: asyncio.Future[Any] = loop.create_future()

        def respond(outcome: Any) -> None:
            if not response.done():
                response.set_result(outcome)

        def arrive() -> None:
            if (node_id, kind) in self.held:
                loop.call_later(0.2, arrive)
            elif self.has_quorum and not (kind == "report" and response.done()):
                try:
                    outcome = handler(node_id, *arguments)
                except SwarmError as error:
                    outcome = error
                self._send(respond, outcome)

        if node_id not in self.isolated:
            self._send(arrive)
            if kind not in ("assignment", "report") and self._random.random() < self.fault_rate:
                self._send(arrive)
        timer = loop.call_later(timeout_seconds, respond, Unavailable("the leader has not answered"))
        outcome = await response
        timer.cancel()
        if isinstance(outcome, SwarmError):
            raise outcome
        return outcome

    def _send(self, receive: Callable[..., None], *arguments: Any) -> None:
        delay_seconds = LATENCY_SECONDS
        if self._random.random() < self.fault_rate:
            if self._random.random() < 0.3:
                return
            delay_seconds = self._random.uniform(0, self._random.choice((1, 1, 10)))
        asyncio.get_running_loop().call_later(delay_seconds, receive, *arguments, context=Context())
