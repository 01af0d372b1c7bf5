"""After a deploy, print the URLs of its routes and the state of their certificates.

The services are deployed by then, so a missing certificate or a failed call is a warning and not an error.
Only `up` fails if the proxy does not serve a route, since its success means that the project works.
"""

import asyncio
from collections.abc import Collection
from typing import Final

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.routes import RoutesClient
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.view.services.ports import route_url
from pyswarm.cli.view.services.routes import (
    RouteOverview,
    certificate_problems,
    certificate_state,
    deployed_route_line,
    remedy_lines,
)
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.routes import DEFAULT_ACME_DIRECTORY, DEFAULT_ACME_TERMS

WAIT_SECONDS: Final = 20.0
POLL_SECONDS: Final = 0.5


async def echo_acme_terms(client: ControlClient, services: Collection[str]) -> None:
    """Print the default ACME CA's terms of service if these services are about to order the first certificate."""
    routes = RoutesClient(client.channel)
    try:
        is_first = _needs_first_acme_certificate(await routes.routes(), services)
        if is_first and (await routes.proxy()).effective.acme_directory == DEFAULT_ACME_DIRECTORY:
            echo_stderr(f"Certificates are ordered from Let's Encrypt, whose terms apply: {DEFAULT_ACME_TERMS}")
    except SwarmError as error:
        echo_warnings([f"failed to read the proxy's settings: {error.message}"])


async def echo_routes(client: ControlClient, services: Collection[str], *, quiet: bool) -> None:
    """Wait a while for the proxy and the certificates. With `quiet`, print only problems."""
    try:
        overview = await _wait_for_routes(RoutesClient(client.channel), services, quiet=quiet)
    except SwarmError as error:
        echo_warnings([f"failed to read the routes: {error.message}\n`pyswarm route ls` shows them."])
        return
    echo_overview(overview, quiet=quiet)


async def wait_until_served(
    client: ControlClient, services: Collection[str], *, timeout_seconds: float, quiet: bool
) -> RouteOverview:
    """Return these services' routes once the proxy serves them. A public CA's certificate is not waited for.

    Raises FailedPrecondition after the timeout.
    """
    routes, deadline = RoutesClient(client.channel), SYSTEM_CLOCK.monotonic() + timeout_seconds
    overview = _of_services(await routes.routes(), services)
    if not quiet and (overview.reload_seconds or any(report.is_pending for report in overview.routes)):
        click.echo("Waiting for the proxy")
    while pending := [route_url(report.route) for report in overview.routes if report.is_pending]:
        if SYSTEM_CLOCK.monotonic() >= deadline:
            cause, _, remedy = overview.proxy_problem.partition("\n")
            raise FailedPrecondition(
                f"the proxy does not serve {', '.join(pending)} after {timeout_seconds:g} s: "
                f"{cause or 'its configuration is not updated yet'}",
                remedy=f"{remedy}\nThe services stay deployed. Run the command again to wait longer.".lstrip(),
            )
        await asyncio.sleep(POLL_SECONDS)
        overview = _of_services(await routes.routes(), services)
    await asyncio.sleep(overview.reload_seconds)
    return overview


def echo_overview(overview: RouteOverview, *, quiet: bool) -> None:
    """Print the routes with their certificates. With `quiet`, print only problems."""
    now = SYSTEM_CLOCK.now()
    for report in certificate_problems(overview.routes, now) if quiet else overview.routes:
        click.echo(deployed_route_line(report, now), err=quiet)
    echo_warnings(filter(None, (*remedy_lines(overview.routes, now), overview.proxy_problem)))
    if _is_pending(overview, now):
        echo_stderr("Use `pyswarm route ls` to check progress.")


async def _wait_for_routes(routes: RoutesClient, services: Collection[str], *, quiet: bool) -> RouteOverview:
    deadline = SYSTEM_CLOCK.monotonic() + WAIT_SECONDS
    overview = _of_services(await routes.routes(), services)
    if _is_pending(overview, SYSTEM_CLOCK.now()) and not quiet:
        click.echo("Waiting for the proxy" if overview.proxy_problem else "Waiting for certificates")
    while _is_pending(overview, SYSTEM_CLOCK.now()) and SYSTEM_CLOCK.monotonic() < deadline:
        await asyncio.sleep(POLL_SECONDS)
        overview = _of_services(await routes.routes(), services)
    return overview


def _of_services(overview: RouteOverview, services: Collection[str]) -> RouteOverview:
    return replace(overview, routes=tuple(report for report in overview.routes if report.service_name in services))


def _is_pending(overview: RouteOverview, now: float) -> bool:
    states = (certificate_state(report.certificate, now) for report in overview.routes)
    return bool(overview.proxy_problem) or "pending" in states


def _needs_first_acme_certificate(overview: RouteOverview, services: Collection[str]) -> bool:
    orders = [
        (report.service_name, report.certificate.expires_at)
        for report in overview.routes
        if report.certificate and report.certificate.source == "acme"
    ]
    return any(name in services for name, _ in orders) and not any(expires_at for _, expires_at in orders)
