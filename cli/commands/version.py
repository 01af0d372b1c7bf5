"""`pyswarm version`: the versions of the CLI and of the daemons that it talks to."""

import platform

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.runtime import runtime_version
from pyswarm.cli.client.run import run_query
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_formatted, object_format_option
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.pretty import render_fields
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.version import VERSION


@click.command(cls=Command, help="Show the client and server versions.")
@object_format_option
@pass_settings
def version(settings: Settings, format_: str) -> None:
    client = {
        "Version": VERSION,
        "PythonVersion": platform.python_version(),
        "Os": platform.system().lower(),
        "Arch": platform.machine(),
    }
    server_version, error = run_query(_server_version(settings))
    versions = {"Client": client, "Server": {"Version": server_version} if server_version else None}
    if format_:
        echo_formatted(format_, versions)
    else:
        click.echo(render_fields([("Client", client), ("Server", {"Version": server_version or f"unknown: {error}"})]))


async def _server_version(settings: Settings) -> tuple[str, str]:
    """Return (version, error message), of which one is empty. Without a manager, ask this node's runtime."""
    try:
        async with connect(settings) as client:
            return (await client.info()).server_version, ""
    except SwarmError as error:
        local_version = await runtime_version(settings)
        return local_version, "" if local_version else error.message
