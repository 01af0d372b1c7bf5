"""The `pyswarm migrate` command group."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import click
import msgspec

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.flags.types import whole_timeout
from pyswarm.cli.lazy_group import Heading, Lazy
from pyswarm.cli.settings import Settings
from pyswarm.common.platforms import require_linux
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.deploy.migrate import going_back, switching
from pyswarm.deploy.migrate.machines import Fleet, locked
from pyswarm.deploy.migrate.options import with_fleet
from pyswarm.deploy.migrate.plan.planning import make_plan
from pyswarm.deploy.migrate.plan.sites import Site, parse_url
from pyswarm.deploy.migrate.preflight import checked_plan
from pyswarm.deploy.migrate.probes import statuses_of
from pyswarm.deploy.migrate.reading import read_inventory
from pyswarm.deploy.migrate.report import show_plan
from pyswarm.proto.errors import InvalidArgument

_PACKAGE = "pyswarm.deploy.migrate"
_LAZY = {
    "finish": Lazy(f"{_PACKAGE}.finish:finish", "Copy the volumes into pyswarm's storage; there is no way back."),
    "decrypt": Lazy(f"{_PACKAGE}.docker.swarm_removal:decrypt", "Decrypt the archive of Docker's swarm."),
}

_stacks_argument = click.argument("stacks", metavar="[STACK...]", nargs=-1)
_timeout_option = click.option(
    "--timeout",
    "timeout_seconds",
    type=whole_timeout(minimum=1, maximum=86400),
    default=switching.HEALTH_SECONDS,
    show_default=True,
    help="How long the services may take to become healthy, and then the sites to answer",
)


migrate = CommandGroup(
    "migrate",
    lazy=_LAZY,
    headings=[Heading("Commands", "plan switch back finish decrypt")],
    help="Move a Docker swarm or a Compose host to pyswarm, with a way back.",
)


@migrate.command(help="Show what would move, what would differ and what cannot move. Changes nothing.")
@click.option("--format", "format_", type=click.Choice(["json"]), help="Print the plan as JSON")
@click.option(
    "-o", "--output", type=click.Path(file_okay=False, path_type=Path), help="Write stack files to this folder"
)
@click.option("--overwrite", is_flag=True, help="Replace stack files that differ")
@with_fleet
async def plan(fleet: Fleet, format_: str | None, output: Path | None, overwrite: bool) -> None:
    await _show_plan(fleet, format_=format_ or "", output=output, overwrite=overwrite)


async def _show_plan(fleet: Fleet, *, format_: str = "", output: Path | None = None, overwrite: bool = False) -> None:
    inventory = await read_inventory(fleet)
    checked = await checked_plan(fleet, inventory, make_plan(inventory))
    show_plan(inventory, checked, format_=format_, output=output, overwrite=overwrite)


def _parse_sources(_context: click.Context, _option: click.Parameter, texts: tuple[str, ...]) -> dict[str, Path]:
    pairs = [text.partition("=")[::2] for text in texts]
    # A mistaken value may be the secret itself, and `Path.exists` raises an error that quotes a long one.
    if not all(name and os.path.exists(file) for name, file in pairs):
        raise click.BadParameter("expected NAME=FILE, with a file that exists")
    return {name: Path(file) for name, file in pairs}


@migrate.command(
    help="Move stacks, projects and containers to pyswarm. Without names, all move. Failed ones switch back."
)
@_timeout_option
@click.option(
    "--secret-source",
    "sources",
    multiple=True,
    callback=_parse_sources,
    metavar="NAME=FILE",
    help="The template of a templated secret, which Docker does not reveal",
)
@click.option("--check", "urls", multiple=True, metavar="URL", help="Switch back unless this URL still answers")
@click.option("--no-site-checks", is_flag=True, help="Do not request the published ports and routed host names")
@click.option("--dry-run", is_flag=True, help="Show the whole plan, as `migrate plan` does, and change nothing")
@_stacks_argument
@with_fleet
async def switch(
    fleet: Fleet,
    *,
    timeout_seconds: int,
    sources: dict[str, Path],
    urls: tuple[str, ...],
    no_site_checks: bool,
    dry_run: bool,
    stacks: tuple[str, ...],
) -> None:
    options = switching.SwitchOptions(timeout_seconds, sources, tuple(map(parse_url, urls)), not no_site_checks)
    if dry_run:
        await _show_plan(fleet)
        return

    async with _moving(fleet):
        await switching.switch(fleet, stacks, options)


@migrate.command(help="Return stacks, projects and containers to Docker, with their data. Without names, all return.")
@_timeout_option
@click.option("--force", is_flag=True, help="Discard the changes that were made to the services in pyswarm")
@_stacks_argument
@with_fleet
async def back(fleet: Fleet, timeout_seconds: int, force: bool, stacks: tuple[str, ...]) -> None:
    async with _moving(fleet):
        await going_back.back(fleet, stacks, force=force, timeout_seconds=timeout_seconds)


@migrate.command("copy-volume", hidden=True, help="Replace a borrowed volume with a copy. `finish` runs this.")
@click.argument("name")
@pass_settings
def copy_volume(settings: Settings, name: str) -> None:
    require_linux()
    from pyswarm.deploy.migrate.target.volume_copy import replace_with_copy  # it imports only on Linux

    check_volume_name(name)
    replace_with_copy(settings.paths.volumes, name)


@migrate.command(hidden=True, help="Request the sites on standard input, and print their statuses. `switch` runs this.")
def probe() -> None:
    try:
        sites = msgspec.json.decode(sys.stdin.buffer.read(), type=list[Site])
    except msgspec.DecodeError as error:
        raise InvalidArgument(
            f"invalid list of sites: {error}", remedy="Run `pyswarm migrate switch` instead."
        ) from None
    click.echo(msgspec.json.encode(run(statuses_of(sites))))


@asynccontextmanager
async def _moving(fleet: Fleet) -> AsyncIterator[None]:
    await fleet.cluster.info()
    async with locked(fleet):
        try:
            yield
        except asyncio.CancelledError:
            echo_stderr(
                "Interrupted: services may be down until `pyswarm migrate switch` or `back` has run to its end."
            )
            raise
