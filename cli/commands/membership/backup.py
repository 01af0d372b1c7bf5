"""`pyswarm backup` and `pyswarm restore`: save the cluster state to one encrypted file, and restore it.

`restore --target` first downloads such a file from a backup target, where the leader has put it.
"""

import tempfile
from pathlib import Path

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.local_only import require_inside_node, require_local_node
from pyswarm.cli.client.run import run, run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import address_options
from pyswarm.cli.flags.ca import external_ca_option
from pyswarm.cli.flags.ca_files import restored_ca_options
from pyswarm.cli.input_files import read_bytes
from pyswarm.cli.library.cluster_backup import (
    SMALL_FILE_BYTES_MAX,
    canonical_key,
    prepare_backup,
    read_key,
    write_backup,
)
from pyswarm.cli.library.membership.restore import (
    download_backup,
    restore_cluster,
)
from pyswarm.cli.settings import Settings
from pyswarm.common.node.addresses import listen_address, machine_addresses
from pyswarm.common.node.advertising import advertise_options
from pyswarm.common.node.data_path_options import data_path_address
from pyswarm.common.node.manager_ports import split_port_flags
from pyswarm.common.values.human import size


@click.command(cls=Command, help="Back up the cluster state to an encrypted FILE. The cluster keeps running.")
@click.option(
    "--key-file",
    metavar="FILE",
    help="Encrypt with the key in this file, which is created (mode 0600) if it does not exist",
)
@click.argument("file", metavar="FILE")
@pass_settings
def backup(settings: Settings, key_file: str | None, file: str) -> None:
    path, key = prepare_backup(file, key_file)

    def print_key() -> None:
        if key_file is None:
            click.echo(
                f"\n    {key}\n\nStore this key separately from the file: the backup cannot be restored without it.\n"
            )

    written, metadata = run_with(connect(settings), lambda client: write_backup(client, path, key, print_key))
    click.echo(f"Wrote {file}: {size(written)}, version {metadata.version} of cluster {metadata.cluster_id}.")


def prompt_for_key() -> str:
    return canonical_key(click.prompt("Key", hide_input=True), source="the input")


@click.command(
    cls=Command,
    help="Restore the cluster from a backup in FILE or in a backup target. This machine becomes its first manager.",
)
@click.option("--key-file", metavar="FILE", required=True, help="File with the backup's key; `-` prompts for it")
@click.option("--target", "target_url", metavar="URL", help="Restore from this backup target instead of a FILE")
@click.option("--credentials-file", metavar="FILE", help="With --target: file with the store's NAME=VALUE variables")
@click.option("--snapshot", default="", metavar="ID", help="With --target: the backup to restore (default: the latest)")
@address_options
@external_ca_option
@click.argument("file", metavar="[FILE]", required=False)
@pass_settings
def restore(
    settings: Settings,
    key_file: str,
    target_url: str | None,
    credentials_file: str | None,
    snapshot: str,
    advertise_addr: str,
    listen_addr: str,
    raft_port: int | None,
    data_path_addr: str,
    external_ca: tuple[str, ...],
    file: str | None,
) -> None:
    if (file is None) == (target_url is None):
        raise click.UsageError("give either FILE or --target URL")
    if target_url is None and (credentials_file is not None or snapshot):
        raise click.UsageError("--credentials-file and --snapshot need --target")
    require_inside_node(settings, "`pyswarm restore`")
    require_local_node(settings)
    if file is not None:
        Path(file).absolute().open("rb").close()  # fail early if it cannot be read
    key = prompt_for_key() if key_file == "-" else read_key(Path(key_file).absolute())
    local_addresses = machine_addresses()
    advertise_addr, listen_addr, ports = split_port_flags(advertise_addr, listen_addr, raft_port, local_addresses)
    options = {
        **advertise_options(advertise_addr, local_addresses),
        "listen_addr": listen_address(listen_addr, local_addresses),
        **ports,
        **data_path_address(data_path_addr, local_addresses),
        **restored_ca_options(external_ca),
    }
    if file is not None:
        click.echo(run(restore_cluster(settings, Path(file).absolute(), key, options)))
        return
    assert target_url is not None, "one of the two was given"
    credentials = b"" if credentials_file is None else read_bytes(credentials_file, max_bytes=SMALL_FILE_BYTES_MAX)
    with tempfile.TemporaryDirectory(prefix="pyswarm-restore-") as directory:
        path = Path(directory, "cluster-backup")
        downloaded = run(download_backup(target_url, path, key=key, credentials=credentials, snapshot_id=snapshot))
        click.echo(run(restore_cluster(settings, path, key, {**options, **downloaded})))
