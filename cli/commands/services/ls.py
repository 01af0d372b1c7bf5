"""`pyswarm service ls`: list services."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run_query
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_list,
    echo_stderr,
    filter_option,
    format_option,
    no_trunc_option,
    parse_filters,
    quiet_option,
)
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.filters import filter_services
from pyswarm.cli.view.services.service_rows import SERVICE_COLUMNS, problem_lines, service_row

SERVICE_FILTERS = ("id", "name", "label", "mode")


@click.command("ls", cls=Command, help="List services.")
@filter_option
@format_option
@quiet_option
@no_trunc_option
@pass_settings
def list_services(settings: Settings, filters: Sequence[str], format_: str, quiet: bool, no_trunc: bool) -> None:
    criteria = parse_filters(filters, SERVICE_FILTERS)

    async def find() -> list[ServiceRow]:
        async with connect(settings) as client:
            return filter_services(await client.services(), criteria)

    echo_services(run_query(find()), format_=format_, quiet=quiet, no_trunc=no_trunc)


def echo_services(rows: Sequence[ServiceRow], *, format_: str, quiet: bool, no_trunc: bool = False) -> None:
    echo_list([service_row(row, no_trunc=no_trunc) for row in rows], SERVICE_COLUMNS, format_=format_, quiet=quiet)
    if not (quiet or format_) and (lines := problem_lines(rows)):
        echo_stderr("\n".join(("", *lines)))
