"""`pyswarm container stop`, `kill`, `pause`, `unpause` and `rm`."""

import asyncio
from collections.abc import Sequence

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.containers import ContainersClient, connect_containers
from pyswarm.cli.command_classes import Command, all_of
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import change_each, echo_each_failure
from pyswarm.cli.flags.types import STOP_TIMEOUT
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import SwarmError

stop_options = all_of(
    click.option(
        "-t",
        "--timeout",
        "--time",
        "seconds",
        type=STOP_TIMEOUT,
        help="Time to wait before killing the container; -1 waits forever",
    ),
    click.option(
        "-s",
        "--signal",
        default="",
        metavar="SIGNAL",
        help="Signal to send to the container (default: its stop signal)",
    ),
)


@click.command(
    cls=Command, help="Stop one or more running containers. Sends the stop signal, then SIGKILL after the grace period."
)
@stop_options
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def stop(settings: Settings, seconds: int | None, signal: str, names: Sequence[str]) -> None:
    async def stop_all() -> list[SwarmError]:
        """Stop them concurrently, so that the grace periods do not add up."""
        async with connect_containers(settings) as client:
            outcomes = await asyncio.gather(
                *(client.stop(name, seconds, signal) for name in names), return_exceptions=True
            )
        failures = [outcome for outcome in outcomes if isinstance(outcome, SwarmError)]
        for name, outcome in zip(names, outcomes, strict=True):
            if outcome is None:
                click.echo(name)
            elif not isinstance(outcome, SwarmError):
                raise outcome
        return failures

    echo_each_failure(run(stop_all()))


@click.command(cls=Command, help="Kill one or more running containers, or send them another signal.")
@click.option(
    "-s", "--signal", default="KILL", metavar="SIGNAL", help="Signal to send, by name or number (default KILL)"
)
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def kill(settings: Settings, signal: str, names: Sequence[str]) -> None:
    change_each(connect_containers(settings), names, lambda client, name: client.kill(name, signal))


@click.command(cls=Command, help="Pause all processes within one or more containers.")
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def pause(settings: Settings, names: Sequence[str]) -> None:
    change_each(connect_containers(settings), names, ContainersClient.pause)


@click.command(cls=Command, help="Unpause all processes within one or more containers.")
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def unpause(settings: Settings, names: Sequence[str]) -> None:
    change_each(connect_containers(settings), names, ContainersClient.unpause)


@click.command("rm", cls=Command, help="Remove one or more containers.")
@click.option("-f", "--force", is_flag=True, help="Force the removal of a running container (uses SIGKILL)")
@click.option(
    "-v",
    "--volumes",
    is_flag=True,
    help="Remove anonymous volumes associated with the container (always done for tasks)",
)
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, force: bool, volumes: bool, names: Sequence[str]) -> None:
    change_each(
        connect_containers(settings), names, lambda client, name: client.remove(name, force=force, with_volumes=volumes)
    )
