"""`pyswarm metrics`: print or serve the cluster's metrics for Prometheus, or print alert rules or a dashboard."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.metrics.exposition import render
from pyswarm.cli.metrics.grafana import dashboard_json
from pyswarm.cli.metrics.readings import read_metrics
from pyswarm.cli.metrics.rules import rules_yaml
from pyswarm.cli.metrics.scraper import Scraper
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import InvalidArgument


@click.command(
    cls=Command,
    help=(
        "Print the whole cluster's metrics in Prometheus' format, or serve them. Without a quorum, root on a manager "
        "still gets the managers' metrics; printing them then ends with an error."
    ),
)
@click.option("--listen", metavar="[IP:]PORT", help="Serve /metrics without authentication (default address 127.0.0.1)")
@click.option("--per-task", is_flag=True, help="Add the usage of each replica, for up to 10,000 tasks")
@click.option("--rules", is_flag=True, help="Print alert rules for Prometheus")
@click.option("--grafana", is_flag=True, help="Print a dashboard to import into Grafana")
@pass_settings
def metrics(settings: Settings, listen: str | None, per_task: bool, rules: bool, grafana: bool) -> None:
    options = {"--rules": rules, "--grafana": grafana, "--listen": listen is not None, "--per-task": per_task}
    flags = [flag for flag, is_set in options.items() if is_set]
    if (rules or grafana) and len(flags) > 1:
        raise InvalidArgument(f"{flags[0]} cannot be combined with {flags[1]}", remedy="Run a command for each.")
    if rules:
        click.echo(rules_yaml(), nl=False)
    elif grafana:
        click.echo(dashboard_json(), nl=False)
    elif listen is not None:
        run(_serve(settings, listen, per_task=per_task))
    else:
        run(_print_once(settings, per_task=per_task))


async def _serve(settings: Settings, listen: str, *, per_task: bool) -> None:
    # aiohttp takes longer to import than printing the metrics.
    from pyswarm.cli.metrics.server import parse_listen_address, serve

    address = parse_listen_address(listen)
    await serve(Scraper(settings, per_task=per_task, report=echo_stderr), address, report=echo_stderr)


async def _print_once(settings: Settings, *, per_task: bool) -> None:
    async with connect(settings) as client:
        readings = await read_metrics(client, per_task=per_task)
    if not readings.is_empty:
        # As bytes: the format is UTF-8 with LF on every platform, and its labels are escaped already.
        click.echo(render(readings), nl=False)
    if readings.failure is not None:
        raise readings.failure
