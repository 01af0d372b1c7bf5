"""Plan and make the start and the end of a stack's maintenance, in which the proxy answers its routes with a page."""

from typing import Final

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.networking.routes import MaintenanceChange, RoutesClient
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.library.waits.routes import wait_for_maintenance
from pyswarm.proto.errors import Problem

_OPEN_PORT_REMEDY: Final = "Only routes show the page. Stop the service if nobody may reach it."


class MaintenancePlan(Plan, frozen=True, kw_only=True):
    """`urls` are the routes that change. `page` is None for the standard page, which shows `message`."""

    stack: str
    is_on: bool
    urls: tuple[str, ...]
    page: str | None = None
    message: str = ""

    async def apply(self, client: ControlClient) -> None:
        routes = RoutesClient(client.channel)
        if self.is_on:
            await routes.start_maintenance(self.stack, page=self.page, message=self.message)
        else:
            await routes.end_maintenance(self.stack)

    async def wait(self, client: ControlClient) -> None:
        """After `apply`, wait until each proxy has loaded the change. Raises FailedPrecondition if one does not."""
        if self.urls:
            await wait_for_maintenance(client)


async def plan_maintenance_on(
    client: ControlClient, stack: str, *, page: str | None = None, message: str = ""
) -> MaintenancePlan:
    """`page` is HTML. Without it, the standard page shows `message` as text."""
    change = await RoutesClient(client.channel).start_maintenance(stack, page=page, message=message, dry_run=True)
    effect = (
        "The page of the stack's maintenance is replaced."
        if change.was_on
        else "The stack's routes answer with the maintenance page and status 503 until you end that, also after a "
        "deploy. Its services keep running."
    )
    return MaintenancePlan(
        effect=effect,
        details=_urls(change),
        warnings=tuple(Problem(text, _OPEN_PORT_REMEDY) for text in change.open_ports),
        stack=stack,
        is_on=True,
        urls=_urls(change),
        page=page,
        message=message,
    )


async def plan_maintenance_off(client: ControlClient, stack: str) -> MaintenancePlan:
    """The plan is risky if visitors would get errors instead of the page."""
    change = await RoutesClient(client.channel).end_maintenance(stack, dry_run=True)
    if not change.was_on:
        return MaintenancePlan(effect="The stack is not in maintenance.", stack=stack, is_on=False, urls=())

    outages = tuple(
        Problem(f"{report.url} is down without the page: {report.outage}", f"See `pyswarm why {report.service_name}`.")
        for report in change.routes
        if report.outage
    )
    return MaintenancePlan(
        effect="The stack's routes lead to its services again.",
        details=_urls(change),
        warnings=outages,
        is_risky=bool(outages),
        stack=stack,
        is_on=False,
        urls=_urls(change),
    )


def _urls(change: MaintenanceChange) -> tuple[str, ...]:
    return tuple(report.url for report in change.routes)
