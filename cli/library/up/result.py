"""The result of `pyswarm up`: wait for the routes, find the URLs, and describe it as JSON."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from msgspec import Struct

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.contexts.addresses import parse_address
from pyswarm.cli.contexts.selection import selected_context
from pyswarm.cli.library.progress import Progress
from pyswarm.cli.library.projects.summary import Summary
from pyswarm.cli.library.projects.summary_output import summary_json
from pyswarm.cli.library.up.cloud_target import acme_warnings, firewall_warnings
from pyswarm.cli.library.up.plan import DeployedStack, ProjectPlan, UpOptions
from pyswarm.cli.library.waits.lab_ports import wait_for_lab_ports
from pyswarm.cli.library.waits.routes import report_routes, wait_until_served
from pyswarm.cli.records import TaskList
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.ports import route_url
from pyswarm.cli.view.services.project_addresses import Endpoint, endpoints_of
from pyswarm.cli.view.services.routes import RouteOverview, RouteReport
from pyswarm.common.module_table import load_entry
from pyswarm.common.rules.convergence.verdict import FAILING_STATES, failing_warning
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.objects import Service

if TYPE_CHECKING:
    from pyswarm.cli.contexts.store import Context, DeploymentLink

_ROUTE_WAIT_SECONDS: Final = 60.0
"""The first route of a cluster also waits for the pull of the proxy's image."""

_FindFailure = Callable[[ControlClient, Collection[str]], Awaitable[SwarmError | None]]


class RehearsedStep(NamedTuple):
    """A one-time step that has completed. `service` is its key in the Compose file."""

    service: str
    seconds: float


class Rehearsal(Struct, frozen=True, kw_only=True):
    """How long the data was copied, and how long the release then took until it was up or had failed."""

    copy_seconds: float
    release_seconds: float
    steps: tuple[RehearsedStep, ...]


class UpResult(Struct, frozen=True):
    """`status` is planned, unchanged, rehearsed, exited (in the foreground), or that of the release's `Outcome`."""

    summary: Summary
    status: str
    endpoints: Sequence[Endpoint] = ()
    error: SwarmError | None = None
    failed_service: str = ""
    exit_code: int = 0
    failing_services: Sequence[str] = ()
    """Those that the deploy has left out, and scheduled jobs whose last run has failed."""
    routes: RouteOverview | None = None
    """The routes among the `endpoints` as the proxy serves them, if they were waited for."""
    public_address: str = ""
    """Where the names of the routes must point, if the cluster is in a cloud."""
    rehearsal: Rehearsal | None = None


class _Addresses(Struct, frozen=True, kw_only=True):
    """Where the user reaches the services. `host` is "" if nothing needs it."""

    host: str
    ports: Sequence[Endpoint]
    routes: Sequence[Endpoint]
    lab_directory: Path | None
    """Set if the cluster is a lab."""
    cloud: "DeploymentLink | None"
    """Set if the cluster is a cloud deployment."""


async def finish(
    settings: Settings,
    client: ControlClient,
    plan: ProjectPlan,
    deployed: DeployedStack,
    options: UpOptions,
    progress: Progress,
    *,
    status: str,
) -> UpResult:
    """Wait until the proxy serves the deployed services' routes, and return the URLs of their ports and routes."""
    names = plan.selected
    services = [row.service for row in deployed.rows if row.spec.name in names]

    has_volumes = any(has_cluster_mount(service.spec.task_template) for service in services)
    if has_volumes and options.wait:
        # Loaded on first use: few projects have cluster volumes.
        find_failure: _FindFailure = load_entry(".cluster_volumes:find_failed_conversion", "pyswarm.cli.library.up")
        failure = await find_failure(client, names)
        if failure is not None:
            return UpResult(plan.summary, "failed", error=failure)

    addresses = await _find_addresses(settings, client, services, deployed.tasks)
    overview = None
    if addresses.routes and options.wait:
        timeout_seconds = options.wait_seconds or _ROUTE_WAIT_SECONDS
        try:
            overview = await wait_until_served(client, names, progress, timeout_seconds=timeout_seconds)
        except FailedPrecondition as error:
            return UpResult(plan.summary, "failed", error=error)

    failing = {name: state.health for name, state in deployed.states.items() if state.health.state in FAILING_STATES}
    if options.wait:
        notices.warn_each(failing_warning(name, health) for name, health in failing.items())
    if overview is not None:
        report_routes(overview, progress)

    reports = overview.routes if overview is not None else ()
    if addresses.lab_directory is not None:
        await wait_for_lab_ports(addresses.lab_directory, services, reports)
    if addresses.cloud is not None:
        _warn_about_firewall(addresses.cloud, services, reports)

    return UpResult(
        plan.summary,
        status,
        [*addresses.ports, *addresses.routes],
        failing_services=tuple(failing),
        routes=overview,
        public_address=addresses.host if addresses.cloud is not None and addresses.routes else "",
    )


async def _find_addresses(
    settings: Settings, client: ControlClient, services: Sequence[Service], tasks: TaskList
) -> _Addresses:
    context = selected_context(settings)
    lab_directory = context.lab_directory if context else None
    cloud = context.deployment if context else None

    has_ports = any(service.ports for service in services)
    host = await _cluster_host(settings, context, client) if has_ports or cloud else ""
    public_addresses = cloud.public_addresses if cloud else None
    ports = endpoints_of(services, tasks, host, is_lab=lab_directory is not None, public_addresses=public_addresses)

    routes = [
        Endpoint(service.spec.name, route_url(route), route.target_port, is_route=True)
        for service in services
        for route in service.spec.endpoint_spec.routes
    ]
    return _Addresses(host=host, ports=list(ports), routes=routes, lab_directory=lab_directory, cloud=cloud)


async def _cluster_host(settings: Settings, context: "Context | None", client: ControlClient) -> str:
    """Return the host through which the user reaches the cluster. Nodes may advertise only private addresses."""
    if settings.host:
        return parse_address(settings.host).host
    if context is not None:
        return context.via.host if context.via is not None else context.addresses[0].host
    return (await client.node("self")).status.addr


def _warn_about_firewall(cloud: "DeploymentLink", services: Sequence[Service], reports: Sequence[RouteReport]) -> None:
    notices.warn_each(firewall_warnings(cloud, services, [report.published_port for report in reports]))
    notices.warn_each(acme_warnings(cloud, [report.certificate for report in reports if report.certificate]))


def result_json(result: UpResult) -> dict[str, Any]:
    endpoints = [
        {"service": item.service, "url": item.url, "target_port": item.target_port, "command": item.command}
        for item in result.endpoints
    ]
    document = {**summary_json(result.summary), "status": result.status, "endpoints": endpoints}
    if (rehearsal := result.rehearsal) is not None:
        times = {"copy_seconds": rehearsal.copy_seconds, "release_seconds": rehearsal.release_seconds}
        document["rehearsal"] = {**times, "steps": [step._asdict() for step in rehearsal.steps]}
    if result.error is not None:
        document |= {"failed_service": result.failed_service, "error": result.error.message}
    return document
