"""A mock of Splunk's HTTP Event Collector on loopback."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp import web
from lib.util.timeouts import TIMEOUT_SECONDS

TOKEN = "00000000-1111-2222-3333-444444444444"


class Collector:
    """Responds with `status`, and stores the events of requests that succeed."""

    def __init__(self) -> None:
        self.url = ""
        self.status = 200
        self.events: list[dict[str, Any]] = []
        self.requests: list[tuple[str, Mapping[str, str]]] = []
        self.clients: set[object] = set()
        self._changed = asyncio.Event()

    @property
    def lines(self) -> list[str]:
        return [each["event"]["line"] for each in self.events]

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while not condition():
                self._changed.clear()
                await self._changed.wait()

    async def handle(self, request: web.Request) -> web.Response:
        body = await request.text()
        self.requests.append((request.method, request.headers))
        self.clients.add(request.protocol)
        self._changed.set()
        if request.method == "POST" and (authorization := request.headers["Authorization"]) != f"Splunk {TOKEN}":
            return web.Response(status=403, text=f"Invalid token: {authorization}")
        position = 0
        while self.status == 200 and position < len(body):
            event, position = json.JSONDecoder().raw_decode(body, position)
            self.events.append(event)
        return web.Response(status=self.status, text="{}")


@asynccontextmanager
async def splunk_collector(certificates: Path | None = None) -> AsyncIterator[Collector]:
    """Yield a running collector. It uses TLS if `certificates` is a directory with node.crt and node.key."""
    collector, application, tls = Collector(), web.Application(client_max_size=1 << 24), None
    application.router.add_route("*", "/services/collector/event/1.0", collector.handle)
    if certificates is not None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificates / "node.crt", certificates / "node.key")
    runner = web.AppRunner(application, access_log=None)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        collector.url = f"{'https' if tls else 'http'}://127.0.0.1:{runner.addresses[0][1]}"
        yield collector
    finally:
        await runner.cleanup()
