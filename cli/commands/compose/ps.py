"""`pyswarm compose ps` and `ls`: list a project's containers, and the projects."""

from collections.abc import Sequence
from functools import partial
from typing import Final

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import query_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.selection import find_tasks, select, services_argument
from pyswarm.cli.commands.shared import (
    echo_list,
    echo_stderr,
    format_option,
    no_trunc_option,
    parse_filters,
    quiet_option,
)
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.project_containers import (
    CONTAINER_COLUMNS,
    PROJECT_COLUMNS,
    container_row,
    project_rows,
    replicas_of,
)
from pyswarm.cli.view.table import json_text
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line
from pyswarm.proto.model.objects import PROJECT_LABEL

_STATES: Final = ("paused", "restarting", "removing", "running", "dead", "created", "exited")


@click.command(cls=Command, help="List the project's containers.")
@click.option("-a", "--all", "show_all", is_flag=True, help="Also show those that are not running, and those of `run`")
@click.option("--status", "states", type=click.Choice(_STATES), multiple=True, help="Show only those in this state")
@click.option("--filter", "filters", multiple=True, metavar="status=STATE", help="Same as --status")
@click.option("--services", "only_services", is_flag=True, help="Only display service names")
@click.option("--orphans/--no-orphans", default=True, help="Include services outside the file's active profiles")
@format_option
@no_trunc_option
@quiet_option
@services_argument
@pass_settings
def ps(
    settings: Settings,
    show_all: bool,
    states: Sequence[str],
    filters: Sequence[str],
    only_services: bool,
    orphans: bool,
    format_: str,
    no_trunc: bool,
    quiet: bool,
    services: Sequence[str],
) -> None:
    states = (*states, *parse_filters(filters, ["status"], choices={"status": _STATES}).values("status"))
    is_default_table = not (states or show_all or format_ or quiet or only_services)
    states = states or (_STATES if show_all else ("running", "restarting", "paused"))
    selection = select(group_options(), services)
    members, tasks = query_with(
        connect(settings), partial(find_tasks, selection=selection, with_orphans=orphans, one_offs=show_all)
    )
    now = SYSTEM_CLOCK.now()
    rows = [
        container_row(history, tasks, key=member.key, container=member.container, now=now, no_trunc=no_trunc or quiet)
        for member in members
        for history in replicas_of(tasks, member.row.service.id).values()
    ]
    waiting = dict.fromkeys(row["Service"] for row in rows if row["State"] == "created")
    rows = [row for row in rows if row["State"] in states]
    if quiet or only_services:
        for value in dict.fromkeys(row["ID" if quiet else "Service"] for row in rows):
            click.echo(value)
    else:
        echo_list(rows, CONTAINER_COLUMNS, format_=format_, quiet=False)
    # Compose hides created containers too, but there they do not wait for a node.
    if waiting and is_default_table:
        echo_stderr(escape_line(f"Waiting to start: {', '.join(waiting)}. Add --all for details."))


@click.command("ls", cls=Command, help="List the running projects.")
@click.option("-a", "--all", "show_all", is_flag=True, help="Also show stopped projects")
@click.option("--filter", "filters", multiple=True, metavar="name=REGEX", help="Show only those with a matching name")
@click.option("--format", "format_", type=click.Choice(["table", "json"]), default="table", help="Format of the output")
@click.option("-q", "--quiet", is_flag=True, help="Only display project names")
@pass_settings
def list_projects(settings: Settings, show_all: bool, filters: Sequence[str], format_: str, quiet: bool) -> None:
    names = parse_filters(filters, ["name"])
    services = query_with(connect(settings), lambda client: client.services())
    services = [row for row in services if PROJECT_LABEL in row.spec.labels and not row.spec.task_template.one_off]
    rows = [row for row in project_rows(services, with_stopped=show_all) if names.pattern("name", row["Name"])]
    if format_ == "json" and not quiet:
        click.echo(json_text(rows))
    else:
        echo_list(rows, PROJECT_COLUMNS, format_="", quiet=quiet, id_key="Name")
