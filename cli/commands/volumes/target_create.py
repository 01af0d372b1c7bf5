"""`pyswarm volume target create`."""

from pathlib import Path

import click

from pyswarm.cli.client.run import run_with
from pyswarm.cli.client.storage.backup_targets import connect_backup_targets
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.membership.backup import prompt_for_key
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.library.cluster_backup import load_or_create_key
from pyswarm.cli.settings import Settings
from pyswarm.common.restic.repository import check_target_url


@click.command(
    cls=Command,
    help="Create a backup target, and back up the cluster state to it. URL is s3:HOST/BUCKET, azure:CONTAINER:/, "
    "or a directory that is mounted on every node. The first target also gets a daily backup of every service's "
    "volumes, except those of previews and those with the label com.pyswarm.backup=off.",
)
@click.option("--credentials", default="", metavar="SECRET", help="Secret with the store's NAME=VALUE variables")
@click.option(
    "--key-file",
    metavar="FILE",
    required=True,
    help="Encrypt with the key in this file, which is created (mode 0600) if it does not exist; `-` prompts for it",
)
@click.argument("name")
@click.argument("url")
@pass_settings
def create(settings: Settings, credentials: str, key_file: str, name: str, url: str) -> None:
    check_target_url(url)
    # The key file stays after a failure: the repository may already be encrypted with it.
    key = prompt_for_key() if key_file == "-" else load_or_create_key(Path(key_file).absolute())
    target = run_with(
        connect_backup_targets(settings),
        lambda client: client.create(name=name, url=url, credentials_secret=credentials, key=key),
    )
    click.echo(name)
    if error := target.cluster_backup.error:
        echo_warnings([error])
    subject = "the key" if key_file == "-" else key_file
    echo_stderr(f"Keep a copy of {subject} outside the cluster: the backups cannot be restored without it.")
