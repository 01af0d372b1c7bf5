"""The commands that act on a stack's releases: `rollback`, `promote`, `wait`, `abort`, `lock`, `unlock`."""

from collections.abc import Awaitable, Callable
from functools import partial

import click

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.releases import error_of
from pyswarm.cli.client.run import query_with, run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, yes_option
from pyswarm.cli.commands.following import TerminalProgress, background_wait, run_and_follow
from pyswarm.cli.commands.hand_changes import confirm_overwriting
from pyswarm.cli.commands.stacks.changes import echo_changes, echo_stack_plan
from pyswarm.cli.commands.stacks.history import RELEASE_NUMBER
from pyswarm.cli.flags.waiting import wait_options, wait_timeout_option
from pyswarm.cli.library.stacks import releases
from pyswarm.cli.library.stacks.data_rollback import plan_data_rollback
from pyswarm.cli.library.volumes.kept_warnings import warning_about_kept_files
from pyswarm.cli.library.waits.releases import follow_release, release_number, wait_for_end
from pyswarm.cli.records import StackResult
from pyswarm.cli.settings import Settings
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.releases import describe_release

_dry_run_option = click.option("--dry-run", is_flag=True, help="Show the plan, and change nothing")
_quiet_option = click.option("-q", "--quiet", is_flag=True, help="Suppress progress output")


@click.command(cls=Command, help="Return a stack to an earlier release. Runs no one-time step, and waits for the rest.")
@click.option(
    "--to", type=RELEASE_NUMBER, metavar="RELEASE", help="Its number (default: the last other one that worked)"
)
@click.option(
    "--with-data",
    is_flag=True,
    help="Also return its volumes to that release's restore point, by default the newest. Later writes are set aside",
)
@_dry_run_option
@yes_option
@wait_options("the services converge")
@_quiet_option
@click.argument("name", metavar="STACK")
@pass_settings
def rollback(
    settings: Settings, to: int | None, with_data: bool, dry_run: bool, yes: bool, detach: bool, quiet: bool, name: str
) -> None:
    if with_data:
        roll_back_with_data(settings, name, to=to or 0, dry_run=dry_run, yes=yes, detach=detach, quiet=quiet)
    elif dry_run:
        plan = query_with(connect(settings), lambda client: releases.plan_rollback(client, name, to=to or 0))
        echo_stack_plan(plan.planned)
    else:
        _roll_back(settings, name, partial(releases.roll_back, stack=name, to=to or 0), detach=detach, quiet=quiet)


def roll_back_with_data(
    settings: Settings,
    name: str,
    *,
    to: int = 0,
    point_id: str = "",
    dry_run: bool,
    yes: bool,
    detach: bool,
    quiet: bool = False,
) -> None:
    plan = query_with(connect(settings), lambda client: plan_data_rollback(client, name, to=to, point_id=point_id))
    notices.warn_each(plan.warnings if dry_run else plan.uncovered)
    if dry_run:
        click.echo("\n".join((escape_line(plan.effect), *plan.details)))
    else:
        confirm(plan.effect, yes=yes)
        _roll_back(settings, name, plan.apply, detach=detach, quiet=quiet)


def _roll_back(
    settings: Settings,
    name: str,
    submit: Callable[[ControlClient], Awaitable[StackResult]],
    *,
    detach: bool,
    quiet: bool,
) -> None:
    async def roll_back() -> None:
        async with connect(settings) as client:
            services = [] if detach else [row.service for row in await client.services(stack=name)]
            async with warning_about_kept_files(client, services):
                result = await submit(client)
                echo_changes(result.changes)
                if not detach:
                    async with background_wait():
                        await follow_release(client, name, result, TerminalProgress(quiet=quiet))

    run_and_follow(roll_back(), status_command=f"pyswarm stack wait {name}")


@click.command(
    cls=Command,
    help="Deploy the images of one stack's release to another. The target keeps its own settings. As with `up`, "
    "one-time steps run first, and a failure is undone.",
)
@click.option(
    "--release", type=RELEASE_NUMBER, metavar="RELEASE", help="The source's release (default: its current one)"
)
@_dry_run_option
@yes_option
@wait_options("the services are up")
@_quiet_option
@click.argument("source", metavar="SOURCE")
@click.argument("name", metavar="TARGET")
@pass_settings
def promote(
    settings: Settings, release: int | None, dry_run: bool, yes: bool, detach: bool, quiet: bool, source: str, name: str
) -> None:
    number = release or 0

    async def submit(*, overwrites: bool) -> None:
        async with connect(settings) as client:
            result = await releases.promote(client, source, name, release=number, overwrites_hand_changes=overwrites)
            echo_changes(result.changes)
            if not result.changes:
                click.echo(escape_line(f"Stack {name} has these images already."))
            if not detach:
                async with background_wait():
                    await follow_release(client, name, result, TerminalProgress(quiet=quiet))

    plan = query_with(connect(settings), lambda client: client.releases.plan_promotion(source, name, release=number))
    if dry_run:
        echo_stack_plan(plan)
        return
    if plan.reverted_changes and not yes:
        confirm_overwriting(plan.reverted_changes, flag="--yes")
    run_and_follow(submit(overwrites=yes or bool(plan.reverted_changes)), status_command=f"pyswarm stack wait {name}")


@click.command(cls=Command, help="Wait for a release, by default the newest. Fails unless it has succeeded.")
@wait_timeout_option
@_quiet_option
@click.argument("name", metavar="STACK")
@click.argument("number", metavar="[RELEASE]", type=RELEASE_NUMBER, required=False)
@pass_settings
def wait(settings: Settings, quiet: bool, name: str, number: int | None) -> None:
    async def follow() -> None:
        async with connect(settings) as client:
            awaited = await release_number(client, name, number or 0)
            async with background_wait():
                status = await wait_for_end(client, name, awaited, TerminalProgress(quiet=quiet))
            if error := error_of(name, status):
                raise error
            click.echo(escape_line(f"The {describe_release(name, status)}."))

    run_and_follow(follow(), status_command=f"pyswarm stack wait {name}")


@click.command(
    cls=Command,
    help="Undo a release that is under way, and stop its one-time steps. By default that is the oldest unfinished one.",
)
@wait_options("it is undone")
@_quiet_option
@click.argument("name", metavar="STACK")
@click.argument("number", metavar="[RELEASE]", type=RELEASE_NUMBER, required=False)
@pass_settings
def abort(settings: Settings, detach: bool, quiet: bool, name: str, number: int | None) -> None:
    async def abort_and_follow() -> None:
        async with connect(settings) as client:
            aborted = await client.releases.abort(name, number or 0)
            if detach:
                return
            async with background_wait():
                status = await releases.wait_until_aborted(client, name, aborted, TerminalProgress(quiet=quiet))
            click.echo(escape_line(f"The {describe_release(name, status)}. {status.note}".rstrip()))

    run_and_follow(abort_and_follow(), status_command=f"pyswarm stack wait {name}")


@click.command(
    cls=Command,
    help="Refuse all deploys of a stack, such as during an incident. Only you may still roll it back, or change its "
    "services with `pyswarm service`.",
)
@click.option("--reason", required=True, help="What everybody who is refused is told")
@click.argument("name", metavar="STACK")
@pass_settings
def lock(settings: Settings, reason: str, name: str) -> None:
    run_with(connect(settings), lambda client: releases.lock(client, name, reason))
    click.echo(escape_line(name))


@click.command(cls=Command, help="Accept deploys of a stack again, whoever has locked it.")
@click.argument("name", metavar="STACK")
@pass_settings
def unlock(settings: Settings, name: str) -> None:
    run_with(connect(settings), lambda client: client.releases.unlock(name))
    click.echo(escape_line(name))
