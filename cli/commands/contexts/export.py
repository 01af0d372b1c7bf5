"""`pyswarm context export`."""

import shlex
from pathlib import Path
from typing import Final

import click

from pyswarm.cli.atomic_file import write_private_files
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.contexts.context import named_or_current_context
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.contexts.certificates import validity_of
from pyswarm.cli.contexts.enrollment import docker_files
from pyswarm.cli.contexts.store import load_context
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.contexts import format_date

_DOCKER_TLS_PORT: Final = 2376


@click.command(
    cls=Command,
    help=(
        "Write a context's key and certificate for the Docker CLI. Prints the variables that make `docker` act as the "
        "same user, on a manager that serves the Docker API over TCP."
    ),
)
@click.option(
    "--docker",
    "directory",
    required=True,
    metavar="DIR",
    type=click.Path(file_okay=False, path_type=Path),
    help="Write ca.pem, cert.pem and key.pem to this directory",
)
@click.argument("name", required=False)
@pass_settings
def export(settings: Settings, directory: Path, name: str | None) -> None:
    context = load_context(named_or_current_context(settings, name))
    files = run(docker_files(context))
    write_private_files(directory, files)
    host = shlex.quote(f"tcp://{context.addresses[0].host}:{_DOCKER_TLS_PORT}")
    click.echo(
        f"export DOCKER_HOST={host} DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={shlex.quote(str(directory.absolute()))}"
    )
    expiry = format_date(validity_of(files["cert.pem"])[1])
    echo_stderr(f"Docker cannot renew the certificate: repeat this command before {expiry}, and after a root rotation.")
    if context.via is not None:
        echo_warnings([f"Docker connects to the manager directly, not through {context.via}"])
