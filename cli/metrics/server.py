"""Serve the metrics over HTTP: `pyswarm metrics --listen`."""

import asyncio
import os
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from aiohttp import web

from pyswarm.cli.metrics.exposition import CONTENT_TYPE
from pyswarm.cli.metrics.scraper import Scraper
from pyswarm.common.values.network_address import unmapped_address
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Locked, Unavailable

PATH: Final = "/metrics"
_LOOPBACK: Final = "127.0.0.1"


class ListenAddress(NamedTuple):
    host: IPv4Address | IPv6Address
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if self.host.version == 6 else f"{self.host}:{self.port}"


def parse_listen_address(text: str) -> ListenAddress:
    """Parse PORT, IPV4:PORT or [IPV6]:PORT. Without an address it is loopback. Raises InvalidArgument."""
    host, _, port = text.rpartition(":")
    is_bracketed = host.startswith("[") and host.endswith("]")
    try:
        address = ip_address(_LOOPBACK if host in ("", "localhost") else host[1:-1] if is_bracketed else host)
    except ValueError:
        address = None
    number = whole_number(port, maximum=65535)
    if address is None or number is None or is_bracketed != (address.version == 6):
        raise InvalidArgument(
            f"invalid address to listen on: {text!r}",
            remedy="Write a port, or an IP address and a port, such as 9324, 10.0.0.1:9324 or [::1]:9324.",
        )
    return ListenAddress(address, number)


async def serve(scraper: Scraper, address: ListenAddress, *, report: Callable[[str], None]) -> None:
    """Serve until cancelled. Raises SwarmError at the start if the port or the credentials cannot work."""
    async with asyncio.TaskGroup() as group:
        group.create_task(scraper.run(), name="scraper")
        failure = (await scraper.scrape()).failure
        # The exporter must report outages, so it also starts during one.
        if failure is not None and not isinstance(failure, Unavailable | Locked):
            raise failure
        runner = web.AppRunner(_application(scraper), access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        try:
            bound = await _listen(runner, address)
            report(f"Serving metrics on http://{bound}{PATH}")
            if not unmapped_address(str(address.host)).is_loopback:
                report("Warning: there is no authentication. Anyone who can reach this port can read the metrics.")
            if failure is not None:
                report(f"Warning: failed to read the metrics: {failure}")
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()


async def _listen(runner: web.AppRunner, address: ListenAddress) -> ListenAddress:
    try:
        await web.TCPSite(runner, str(address.host), address.port).start()
    except OSError as error:
        raise FailedPrecondition(
            f"cannot listen on {address}: {os.strerror(error.errno) if error.errno else error}",
            remedy="Give --listen a free port and an address of this machine.",
        ) from error
    return address._replace(port=runner.addresses[0][1])


def _application(scraper: Scraper) -> web.Application:
    async def metrics(request: web.Request) -> web.Response:
        response = web.Response(body=(await scraper.scrape()).text, headers={"Content-Type": CONTENT_TYPE})
        if "gzip" in request.headers.get("Accept-Encoding", ""):
            response.enable_compression(web.ContentCoding.gzip)
        return response

    async def index(_: web.Request) -> web.Response:
        raise web.HTTPFound(PATH)

    application = web.Application()
    application.add_routes([web.get(PATH, metrics), web.get("/", index)])
    return application
