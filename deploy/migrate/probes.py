"""Request the sites that sites.py finds, and the URLs of `--check`.

Each machine requests its own ports with `pyswarm migrate probe`, because a firewall may keep the client from them.
"""

import asyncio
import re
import ssl
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

import click
import msgspec

from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.deploy.migrate.machines import Fleet, Machine
from pyswarm.deploy.migrate.plan.sites import CONNECTED, NO_ANSWER, Answer, Site, lost_answers
from pyswarm.deploy.migrate.state import pending_after_wait
from pyswarm.proto.errors import SwarmError

_REQUEST_SECONDS: Final = 5.0
_GREETING_SECONDS: Final = 0.5
_REQUESTS_AT_ONCE: Final = 32
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] ([1-5][0-9][0-9])")
_PARTIAL_STATUS_LINE: Final = re.compile(rb"(HTTP.{0,7})?")


async def request_sites(fleet: Fleet, sites: Sequence[Site], urls: Sequence[Site]) -> list[Answer]:
    """Request `sites` on the machines, and `urls` from here."""

    async def on_machine(machine: Machine) -> list[Answer]:
        if not (own := [site for site in sites if site.machine in ("", machine.name)]):
            return []
        seconds = 60 + len(own) * _REQUEST_SECONDS / _REQUESTS_AT_ONCE
        output = await machine.run(
            "pyswarm", "migrate", "probe", action="look at the sites", input=msgspec.json.encode(own), seconds=seconds
        )
        statuses = msgspec.json.decode(output, type=list[int])
        return [Answer(site, machine.name, status) for site, status in zip(own, statuses, strict=True)]

    answers = [Answer(url, "", status) for url, status in zip(urls, await statuses_of(urls), strict=True)]
    return answers + [answer for each in await asyncio.gather(*map(on_machine, fleet.machines)) for answer in each]


async def working_sites(fleet: Fleet, sites: Sequence[Site]) -> list[Answer]:
    """A machine that cannot send the requests, as with version 0.4.0, must not prevent `back` or `finish`."""
    try:
        return [answer for answer in await request_sites(fleet, sites, ()) if answer.is_working]
    except SwarmError as error:
        echo_warnings([f"no site is checked: {error.message}"])
        return []


async def wait_for_answers(fleet: Fleet, before: Sequence[Answer], timeout_seconds: float) -> str:
    """Return "", or a message with the sites that fail at the timeout. Traefik looks for new tasks only every 15 s."""
    if not before:
        return ""
    click.echo(f"Checking what answered before: {', '.join(dict.fromkeys(str(answer.site) for answer in before))}")
    lost = await pending_after_wait(lambda: _no_longer_answering(fleet, before), timeout_seconds, interval_seconds=1)
    return "\n- ".join([f"after {timeout_seconds:g} s, these do not answer as before:", *lost]) if lost else ""


async def _no_longer_answering(fleet: Fleet, before: Sequence[Answer]) -> list[str]:
    sites = list(dict.fromkeys(answer.site for answer in before if answer.machine))
    urls = [answer.site for answer in before if not answer.machine]
    return lost_answers(before, await request_sites(fleet, sites, urls))


async def statuses_of(sites: Sequence[Site]) -> list[int]:
    """Certificates are not verified: the question is whether the application answers, and nothing secret is sent."""
    context, limit = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), asyncio.Semaphore(_REQUESTS_AT_ONCE)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE

    async def status(site: Site) -> int:
        async with limit:
            with suppress(OSError, UnicodeError):  # with TimeoutError and ssl.SSLError
                async with asyncio.timeout(_REQUEST_SECONDS + _GREETING_SECONDS):
                    return await _status(site, context if site.scheme == "https" else None)
            return NO_ANSWER

    return await asyncio.gather(*map(status, sites))


async def _status(site: Site, context: ssl.SSLContext | None) -> int:
    name = site.host if context else None
    reader, writer = await asyncio.open_connection(site.address, site.port, ssl=context, server_hostname=name)
    with closing(writer):
        if not site.host:
            # docker-proxy accepts a connection, and closes it when nothing listens in the container.
            with suppress(TimeoutError):
                return CONNECTED if await asyncio.wait_for(reader.read(1), _GREETING_SECONDS) else NO_ANSWER
            if site.scheme == "tcp":
                return CONNECTED
        host = site.host or site.address
        host = (f"[{host}]" if ":" in host else host) + f":{site.port}" * (site.port not in (80, 443))
        headers = f"Host: {host}\r\nUser-Agent: pyswarm-migrate\r\nAccept: */*\r\nConnection: close\r\n"
        writer.write(f"GET {site.path} HTTP/1.1\r\n{headers}\r\n".encode())
        start = b""
        # busybox's httpd, for one, writes the version and the status separately.
        while _PARTIAL_STATUS_LINE.fullmatch(start) and (data := await reader.read(len("HTTP/1.1 200"))):
            start += data
    if match := _STATUS_LINE.match(start):
        return int(match[1])
    return CONNECTED if start and not site.host else NO_ANSWER
