"""`pyswarm dashboard`. The implementation is in cli/dashboard, so that help and completion do not import aiohttp."""

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command, all_of
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.settings import Settings

dashboard_options = all_of(
    click.option(
        "--port",
        type=click.IntRange(0, 65535),
        default=0,
        metavar="N",
        help="Port on 127.0.0.1 (default: a free one)",
    ),
    click.option("--read-only", is_flag=True, help="Disable all actions and the terminal"),
    click.option("--no-browser", is_flag=True, help="Only print the link"),
)


@click.command(
    cls=Command,
    help=(
        "Show the cluster in a browser. The dashboard runs on this machine until it is interrupted, listens on "
        "loopback only, and has your rights in the cluster."
    ),
)
@dashboard_options
@pass_settings
def dashboard(settings: Settings, port: int, read_only: bool, no_browser: bool) -> None:
    from pyswarm.cli.dashboard.launch import Options, run_dashboard

    run(run_dashboard(settings, Options(port=port, is_read_only=read_only, opens_browser=not no_browser)))
