"""`pyswarm route`. Routes are part of a service's spec, so `service update` and `stack deploy` change them."""

import sys
from collections.abc import Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.client.run import run_query
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_list,
    echo_stderr,
    echo_warnings,
    filter_option,
    format_option,
    parse_filters,
)
from pyswarm.cli.lazy_group import Lazy
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.route_traffic import TRAFFIC_COLUMNS, task_warnings
from pyswarm.cli.view.services.routes import (
    CERTIFICATE_STATES,
    OPTIONS_COLUMN,
    ROUTE_COLUMNS,
    RouteOverview,
    filter_routes,
    maintenance_lines,
    outage_warnings,
    path_warnings,
    port_warnings,
    remedy_lines,
    route_row,
)
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.values.routes import ROUTE_PROTOCOLS

_LAZY = {
    "logs": Lazy(".routes.logs:logs", "Show the requests that the proxy has served."),
}


route = CommandGroup(
    "route", lazy=_LAZY, help="Show the routes from host names to services. `--publish HOST:PORT/https` adds one."
)


@route.command(
    "ls", help="List routes with their traffic and certificates. Filters: host, service, protocol, certificate."
)
@filter_option
@format_option
@click.option("-q", "--quiet", is_flag=True, help="Only display URLs")
@click.option("--traffic", is_flag=True, help="Show the last minute's traffic even if the output is not a terminal")
@pass_settings
def list_routes(settings: Settings, filters: Sequence[str], format_: str, quiet: bool, traffic: bool) -> None:
    choices = {"protocol": ROUTE_PROTOCOLS, "certificate": CERTIFICATE_STATES}
    criteria = parse_filters(filters, ("host", "service", *choices), choices=choices)
    # Scripts read the released columns by position.
    has_traffic_columns = traffic or sys.stdout.isatty()
    with_traffic = not quiet and (has_traffic_columns or bool(format_))

    async def read() -> RouteOverview:
        async with connect(settings) as client:
            return await RoutesClient(client.channel).routes(with_tasks=not quiet, with_traffic=with_traffic)

    overview, now = run_query(read()), SYSTEM_CLOCK.now()
    reports = filter_routes(overview.routes, criteria, now)
    rows = [route_row(report, now) for report in reports]
    columns = (*ROUTE_COLUMNS, OPTIONS_COLUMN) if any(row["Options"] for row in rows) else ROUTE_COLUMNS
    if has_traffic_columns:
        columns = (*columns[:2], *TRAFFIC_COLUMNS, *columns[2:])
    echo_list(rows, columns, format_=format_, quiet=quiet, id_key="URL")
    if not (quiet or format_) and (remedies := [*remedy_lines(reports, now), *maintenance_lines(reports)]):
        echo_stderr("\n".join(("", *remedies)))
    echo_warnings([*path_warnings(overview, reports), *outage_warnings(reports)])
    echo_warnings([*port_warnings(reports), *overview.warnings, *overview.proxy_warnings])
    echo_warnings(task_warnings(overview.proxy_tasks, with_traffic=with_traffic))
