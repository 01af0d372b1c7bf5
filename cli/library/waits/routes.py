"""After a deploy, wait until the proxy serves its routes, and report them with their certificates.

The services are deployed by then, so a missing certificate or a failed call is a warning and not an error.
Only `up` fails if the proxy does not serve a route, since its success means that the project works.
Every command fails if a task of the proxy keeps its older files, since those may lack a route's protection.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.library.progress import NO_PROGRESS, Progress
from pyswarm.cli.view.services.route_traffic import RELOAD_REMEDY, task_problem, task_warnings
from pyswarm.cli.view.services.routes import (
    RouteOverview,
    certificate_state,
    remedy_lines,
)
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import FailedPrecondition, Problem, SwarmError
from pyswarm.proto.model.route_traffic import ProxyTaskStatus
from pyswarm.proto.model.routes import DEFAULT_ACME_DIRECTORY, DEFAULT_ACME_TERMS

WAIT_SECONDS: Final = 20.0
POLL_SECONDS: Final = 0.5

RELOAD_GRACE_SECONDS: Final = 10.0
"""How much longer a deploy waits for reloads: a certificate may arrive at the very end of `WAIT_SECONDS`."""


async def note_acme_terms(client: ControlClient, services: Collection[str]) -> None:
    """Name the default ACME CA's terms of service if these services are about to order the first certificate."""
    routes = RoutesClient(client.channel)
    try:
        is_first = _needs_first_acme_certificate(await routes.routes(), services)
        if is_first and (await routes.proxy()).effective.acme_directory == DEFAULT_ACME_DIRECTORY:
            notices.note(f"Certificates are ordered from Let's Encrypt, whose terms apply: {DEFAULT_ACME_TERMS}")
    except SwarmError as error:
        notices.warn(f"failed to read the proxy's settings: {error.message}")


async def wait_for_routes(client: ControlClient, services: Collection[str], progress: Progress) -> None:
    """Wait a while for the proxy and the certificates.

    Raises FailedPrecondition if a task of the proxy does not load the routes.
    """
    try:
        overview, lagging = await _poll(
            RoutesClient(client.channel),
            services,
            lambda overview: _is_pending(overview, SYSTEM_CLOCK.now()) or bool(_unserved_urls(overview)),
            timeout_seconds=WAIT_SECONDS,
            grace_seconds=RELOAD_GRACE_SECONDS,
            progress=progress,
        )
    except SwarmError as error:
        notices.warn(f"failed to read the routes: {error.message}", remedy="`pyswarm route ls` shows them.")
        return
    _check_reloaded(lagging)
    report_routes(overview, progress)
    if (urls := _unserved_urls(overview)) and not overview.proxy_problem:
        notices.warn(
            f"the proxy does not serve {urls} as deployed yet", remedy="`pyswarm why SERVICE` shows the reason."
        )


async def wait_until_served(
    client: ControlClient, services: Collection[str], progress: Progress, *, timeout_seconds: float
) -> RouteOverview:
    """Return these services' routes once the proxy serves them. A public CA's certificate is not waited for.

    Raises FailedPrecondition after the timeout.
    """
    overview, lagging = await _poll(
        RoutesClient(client.channel),
        services,
        lambda overview: bool(_unserved_urls(overview)),
        timeout_seconds=timeout_seconds,
        progress=progress,
    )
    if urls := _unserved_urls(overview):
        cause, remedy = overview.proxy_problem, overview.proxy_remedy
        raise FailedPrecondition(
            f"the proxy does not serve {urls} after {timeout_seconds:g} s: "
            f"{cause or 'its configuration is not updated yet'}",
            remedy=f"{remedy}\nThe services stay deployed. Run the command again to wait longer.".lstrip(),
        )
    _check_reloaded(lagging)
    return overview


async def wait_for_settings(client: ControlClient, *, replaces_tasks: bool) -> None:
    """Wait until the proxy's tasks have loaded its current settings.

    Raises FailedPrecondition if one does not. With `replaces_tasks` that is a warning, as a new task may succeed.
    """
    try:
        overview, lagging = await _poll(
            RoutesClient(client.channel),
            (),
            lambda _: False,
            timeout_seconds=WAIT_SECONDS,
            grace_seconds=RELOAD_GRACE_SECONDS,
            progress=NO_PROGRESS,
        )
    except SwarmError as error:
        notices.warn(f"failed to read the proxy's state: {error.message}", remedy="`pyswarm route ls` shows it.")
        return
    notices.warn_each(task_warnings([task for task in overview.proxy_tasks if task.is_node_down]))
    if replaces_tasks:
        notices.warn_each(Problem(task_problem(task), RELOAD_REMEDY) for task in lagging)
    else:
        _check_reloaded(lagging, outcome="The settings are saved, and the proxy keeps trying to load them.")


async def wait_for_maintenance(client: ControlClient) -> None:
    """Wait until the proxy's tasks have loaded a change of maintenance. Raises FailedPrecondition if one does not."""
    overview, lagging = await _poll(
        RoutesClient(client.channel),
        (),
        lambda _: False,
        timeout_seconds=WAIT_SECONDS,
        grace_seconds=RELOAD_GRACE_SECONDS,
        progress=NO_PROGRESS,
    )
    notices.warn_each(overview.proxy_warnings)
    notices.warn_each(task_warnings([task for task in overview.proxy_tasks if task.is_node_down]))
    _check_reloaded(lagging, outcome="The change is saved, and the proxy keeps trying to load it.")


def report_routes(overview: RouteOverview, progress: Progress) -> None:
    """Report the routes with their certificates, and warn of what is wrong with them."""
    progress.routes(overview)

    now = SYSTEM_CLOCK.now()
    notices.warn_each([*remedy_lines(overview.routes, now), *overview.proxy_warnings])
    notices.warn_each(task_warnings([task for task in overview.proxy_tasks if task.is_node_down]))
    if _is_pending(overview, now):
        notices.note("Use `pyswarm route ls` to check progress.")


async def _poll(
    routes: RoutesClient,
    services: Collection[str],
    is_waiting: Callable[[RouteOverview], bool],
    *,
    timeout_seconds: float,
    grace_seconds: float = 0.0,
    progress: Progress,
) -> tuple[RouteOverview, list[ProxyTaskStatus]]:
    """Return the services' routes, and the proxy's tasks that have not loaded them. Lost nodes are not waited for."""
    deadline, is_announced = SYSTEM_CLOCK.monotonic() + timeout_seconds, False
    # Other deploys may keep changing the files, so any generation counts that had these routes in their present state.
    generations: set[str] = set()
    states: list[tuple[bool, float]] = []
    while True:
        overview = _of_services(await routes.routes(with_generation=True), services)
        remaining_seconds = deadline - SYSTEM_CLOCK.monotonic()
        previous, states = (
            states,
            [(r.is_pending, r.certificate.expires_at if r.certificate else 0.0) for r in overview.routes],
        )
        if states != previous and remaining_seconds > 0:
            generations.clear()
        generations.add(overview.generation)
        lagging = [task for task in overview.proxy_tasks if not (task.is_node_down or task.generation in generations)]
        if not ((is_waiting(overview) and remaining_seconds > 0) or (lagging and remaining_seconds > -grace_seconds)):
            break
        if not is_announced:
            is_for_proxy, is_announced = lagging or overview.proxy_problem or _unserved_urls(overview), True
            progress.step("Waiting for the proxy" if is_for_proxy else "Waiting for certificates")
        await asyncio.sleep(POLL_SECONDS)
    return overview, lagging


def _check_reloaded(
    lagging: Collection[ProxyTaskStatus],
    *,
    outcome: str = "The services stay deployed, and the proxy keeps trying to load their routes.",
) -> None:
    if lagging:
        raise FailedPrecondition("; ".join(map(task_problem, lagging)), remedy=f"{RELOAD_REMEDY}\n{outcome}")


def _unserved_urls(overview: RouteOverview) -> str:
    return ", ".join(report.url for report in overview.routes if report.is_pending)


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
