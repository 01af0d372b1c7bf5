"""`pyswarm docker-certificate`: issue a client or server TLS certificate for the Docker API over TCP."""

from pathlib import Path

import click

from pyswarm.cli.atomic_file import write_private_files
from pyswarm.cli.client.local.admin_certificate import docker_api_files
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.settings import Settings


@click.command(
    "docker-certificate",
    cls=Command,
    help=(
        "Issue a TLS certificate for the Docker API over TCP. Writes ca.pem, cert.pem and key.pem to DIRECTORY, "
        "signed by the cluster's CA. Until it expires, a client certificate gives root access to every node that "
        "listens on TCP."
    ),
)
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@click.option(
    "--server",
    "hosts",
    multiple=True,
    metavar="ADDRESS",
    help="Issue a server certificate instead, for a node that clients reach at this address",
)
@click.option(
    "--days", type=click.IntRange(1, 3650), default=90, show_default=True, help="Validity period of the certificate"
)
@pass_settings
def docker_certificate(settings: Settings, directory: Path, hosts: tuple[str, ...], days: int) -> None:
    files = run(docker_api_files(settings, hosts, seconds=days * 86400.0))
    write_private_files(directory, files)
    click.echo(directory)
