"""`pyswarm stack maintenance on` and `off`."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run_with
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import InScript, confirm, yes_option
from pyswarm.cli.commands.following import background_wait, run_and_follow
from pyswarm.cli.commands.shared import echo_prediction, echo_warnings
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.input_files import read_bytes
from pyswarm.cli.library.stacks.maintenance import MaintenancePlan, plan_maintenance_off, plan_maintenance_on
from pyswarm.cli.settings import Settings
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import MAINTENANCE_PAGE_BYTES_MAX

_dry_run_option = click.option("--dry-run", is_flag=True, help="Show which routes would change, and change nothing")

maintenance = CommandGroup("maintenance", help="Answer a stack's routes with a maintenance page.")


@maintenance.command(
    help="Answer the stack's routes with a page and status 503. That lasts through deploys, and raises no alert about "
    "the routes. The services keep running."
)
@click.option("--page", metavar="FILE", help="HTML file of your own, up to 64 KiB; - reads standard input")
@click.option("-m", "--message", default="", metavar="TEXT", help="Text for the standard page")
@_dry_run_option
@wait_options("the proxy shows the page")
@click.argument("name", metavar="STACK")
@pass_settings
def on(settings: Settings, page: str | None, message: str, dry_run: bool, detach: bool, name: str) -> None:
    html = None if page is None else _read_page(page)
    plan = run_with(connect(settings), lambda client: plan_maintenance_on(client, name, page=html, message=message))
    echo_warnings(plan.warnings)
    _carry_out(settings, plan, dry_run=dry_run, detach=detach)


@maintenance.command(help="Send the stack's requests to its services again. At a shell prompt, ask if one is down.")
@_dry_run_option
@yes_option
@wait_options("the proxy forwards requests")
@click.argument("name", metavar="STACK")
@pass_settings
def off(settings: Settings, dry_run: bool, yes: bool, detach: bool, name: str) -> None:
    plan = run_with(connect(settings), lambda client: plan_maintenance_off(client, name))
    echo_warnings(plan.warnings)
    if plan.is_risky and not dry_run:
        confirm("Visitors get errors instead of the page.", yes=yes, in_script=InScript.PROCEED)
    _carry_out(settings, plan, dry_run=dry_run, detach=detach)


def _carry_out(settings: Settings, plan: MaintenancePlan, *, dry_run: bool, detach: bool) -> None:
    if dry_run:
        echo_prediction(plan.effect, plan.details)
        return

    async def apply_and_wait() -> None:
        async with connect(settings) as client:
            await plan.apply(client)
            if not detach:
                async with background_wait():
                    await plan.wait(client)

    run_and_follow(apply_and_wait(), status_command="pyswarm route ls")
    state = "in maintenance" if plan.is_on else "out of maintenance"
    for line in [f"{url} is {state}" for url in plan.urls] or [plan.effect]:
        click.echo(escape_line(line))


def _read_page(file: str) -> str:
    try:
        return read_bytes(file, max_bytes=MAINTENANCE_PAGE_BYTES_MAX).decode()
    except UnicodeDecodeError as error:
        raise InvalidArgument(f"{file} is not text in UTF-8", remedy="Save the page in that encoding.") from error
