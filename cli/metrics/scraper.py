"""Read the metrics on demand over one long-lived connection, and cache them briefly.

Connecting for each scrape would log in over ssh, or have a certificate issued and audited, several times a minute.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.metrics.exposition import render
from pyswarm.cli.metrics.readings import Readings, read_metrics
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.proto.errors import PermissionDenied, SwarmError
from pyswarm.proto.v1 import users_pb2

CACHE_SECONDS: Final = 5.0
"""Limits how often the managers are queried, since anyone can call the endpoint without authentication."""

_FOLLOW_RETRY_SECONDS: Final = 2.0


class Scrape(NamedTuple):
    text: bytes
    failure: SwarmError | None


class Scraper:
    """`run` must be running while `scrape` is called."""

    def __init__(
        self, settings: Settings, *, per_task: bool, report: Callable[[str], None], clock: Clock = SYSTEM_CLOCK
    ) -> None:
        """`report` gets a message whenever reading starts to fail, fails for another reason, or works again."""
        self._settings = settings
        self._per_task = per_task
        self._report = report
        self._clock = clock
        self._latest = Scrape(b"", None)
        self._read_at = -inf
        self._read_requested = asyncio.Event()
        self._published = asyncio.Condition()

    async def scrape(self) -> Scrape:
        """Return recent metrics. Concurrent callers share one reading, which has a deadline."""
        async with self._published:
            if self._clock.monotonic() - self._read_at >= CACHE_SECONDS:
                self._read_requested.set()
                await self._published.wait()
        return self._latest

    async def run(self) -> None:
        """Read the metrics whenever a scrape requests them, until cancelled."""
        while True:
            await self._read_requested.wait()
            try:
                await self._read_while_connected()
            except SwarmError as error:
                await self._publish(Readings(failure=error))

    async def _read_while_connected(self) -> None:
        async with connect(self._settings) as client, asyncio.TaskGroup() as group:
            following = group.create_task(self._follow_roots(client), name="follow-roots")
            readings = await read_metrics(client, per_task=self._per_task)
            await self._publish(readings)
            while not readings.is_empty:
                await self._read_requested.wait()
                readings = await read_metrics(client, per_task=self._per_task)
                if isinstance(readings.failure, PermissionDenied):
                    break  # the certificate may have expired; a new connection renews it, within this scrape
                await self._publish(readings)
            following.cancel()

    async def _follow_roots(self, client: ControlClient) -> None:
        """Keep a context's roots current. A root rotation may begin and end between two scrapes."""
        users = service_stub(client.channel, users_pb2, "Users")
        while self._settings.context is not None:
            with suppress(SwarmError):  # the next scrape fails too, and reports it
                async for identity in users.WatchCaller(users_pb2.WhoAmIRequest()):
                    client.trust_roots(identity.cluster.root_ca_pem)
            await asyncio.sleep(_FOLLOW_RETRY_SECONDS)

    async def _publish(self, readings: Readings) -> None:
        failure, previous = readings.failure, self._latest.failure
        if failure is not None and str(failure) != str(previous) and self._latest.text:
            self._report(f"Warning: failed to read the metrics: {failure}")
        elif failure is None and previous is not None:
            self._report("The metrics are complete again.")
        async with self._published:
            self._latest, self._read_at = Scrape(render(readings), failure), self._clock.monotonic()
            self._read_requested.clear()
            self._published.notify_all()
