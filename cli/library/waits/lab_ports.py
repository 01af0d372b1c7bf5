"""Wait until the ports of a lab's services are open on 127.0.0.1, and warn of those that are not."""

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.contexts.labs import UplinkStatus, uplink_status
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.ports import is_localhost
from pyswarm.cli.view.services.routes import RouteReport
from pyswarm.proto.model.objects import Service


async def check_lab_ports(settings: Settings, client: ControlClient, service_ids: Sequence[str]) -> None:
    """Do nothing for any other cluster than a lab. Raises Unavailable."""
    if not settings.is_lab_host or not service_ids:
        return
    services = [row.service for row in await client.services() if row.service.id in service_ids]
    if any(service.ports for service in services):
        await wait_for_lab_ports(settings.paths.root.parents[1], services, ())
    if any(service.spec.endpoint_spec.routes for service in services):
        await check_lab_route_ports(settings, client)


async def check_lab_route_ports(settings: Settings, client: ControlClient) -> None:
    """Like `check_lab_ports`, for the proxy."""
    if settings.is_lab_host:
        overview = await RoutesClient(client.channel).routes()
        await wait_for_lab_ports(settings.paths.root.parents[1], (), overview.routes)


async def wait_for_lab_ports(lab_directory: Path, services: Sequence[Service], routes: Sequence[RouteReport]) -> None:
    """Return once the URLs open, and warn of each that does not. Raises Unavailable."""
    status = await asyncio.to_thread(uplink_status, lab_directory, update_ports=True)
    notices.warn_each(url_warnings(status, services, routes))


def url_warnings(status: UplinkStatus, services: Sequence[Service], routes: Sequence[RouteReport]) -> Iterator[str]:
    published = {f"{port.published_port}/{port.protocol}" for service in services for port in service.ports}
    yield from status.port_warnings(published, remedy="publish another port")
    yield from status.port_warnings(
        {f"{report.published_port}/tcp" for report in routes},
        remedy="move the routes: `pyswarm proxy update --http-port 8880 --https-port 8443`",
    )
    hosts = {report.route.host for report in routes} - {"", "*"}
    if names := sorted(host for host in hosts if not is_localhost(host)):
        yield (
            f"a browser reaches the lab at {', '.join(names)} only if /etc/hosts maps that to 127.0.0.1\n"
            "Names that end in .localhost need no entry."
        )
