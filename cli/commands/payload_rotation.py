"""`pyswarm secret rotate` and `config rotate`: make a new version, and wait for the services that use it."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.following import (
    TerminalProgress,
    background_wait,
    run_and_follow,
)
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.input_files import read_bytes
from pyswarm.cli.library.services.rotation import rotate_payload, wait_for_rotation
from pyswarm.cli.settings import Settings
from pyswarm.common.validation.secrets_configs import BYTES_MAX


def _rotate_command(kind: str) -> click.Command:
    @click.command(
        cls=Command,
        help=(
            f"Create a new version of a {kind}, and update its services. The content comes from a file, or from "
            "standard input (`-`). Each service follows its own update settings, and the file keeps its path in the "
            "containers."
        ),
    )
    @wait_options("the services converge")
    @click.option("-q", "--quiet", is_flag=True, help="Suppress progress output")
    @click.argument("name")
    @click.argument("file", metavar="FILE|-")
    @pass_settings
    def rotate(settings: Settings, detach: bool, quiet: bool, name: str, file: str) -> None:
        data = read_bytes(file, max_bytes=BYTES_MAX[kind])
        run_and_follow(
            _rotate(settings, kind, name, data, detach=detach, quiet=quiet),
            status_command=f"pyswarm {kind} inspect {name}",
        )

    return rotate


async def _rotate(settings: Settings, kind: str, name: str, data: bytes, *, detach: bool, quiet: bool) -> None:
    async with connect(settings) as client:
        rotation = await rotate_payload(client, kind, name, data, will_wait=not detach)
        if not rotation.response.is_new:
            click.echo(f"{rotation.response.name}: the content is unchanged; no new version was created")
            return

        click.echo(rotation.response.name)
        async with background_wait():
            await wait_for_rotation(client, rotation, TerminalProgress(quiet=quiet))


secret, config = _rotate_command("secret"), _rotate_command("config")
