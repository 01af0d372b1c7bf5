"""What `up` adds when its context is a lab on this machine, whose ports are forwarded from 127.0.0.1."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.contexts.labs import UplinkStatus, lab_of, uplink_status
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.ports import is_localhost
from pyswarm.cli.view.services.routes import RouteReport
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.objects import Service


async def announce_lab(settings: Settings) -> None:
    if settings.context is not None and (directory := lab_of(settings)):
        settings.context.announce(", a lab on this machine")
        # Without the uplink no manager answers either, and that error has the remedy.
        with suppress(Unavailable):
            if outage := (await asyncio.to_thread(uplink_status, directory, update_ports=False)).outage:
                settings.context.notify(f"Warning: {outage}")


async def wait_for_lab_ports(lab_directory: Path, services: Sequence[Service], routes: Sequence[RouteReport]) -> None:
    """Return once the URLs open, and warn of each that does not. Raises Unavailable."""
    status = await asyncio.to_thread(uplink_status, lab_directory, update_ports=True)
    echo_warnings(url_warnings(status, services, routes))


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
