"""`pyswarm backup` and `pyswarm restore`: save the cluster state to one encrypted file, and restore it.

`restore --target` first downloads such a file from a backup target, where the leader has put it.
"""

import asyncio
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
import msgspec

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.daemon import ensure_running
from pyswarm.cli.client.local.local_only import require_inside_node, require_local_node
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.client.run import run, run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import address_options, echo_stderr, echo_warnings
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
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.after_restore import missing_images_step, paused_automation_text
from pyswarm.cli.view.cluster.membership import restored, stranded_volumes_text
from pyswarm.cli.view.volumes.backup_targets import steps_after_restore
from pyswarm.common.backup.cluster_repository import ClusterRepository
from pyswarm.common.backup.image_repository import has_image, newest_whole_backup
from pyswarm.common.backup.missing_images import SavedImages, ServiceWithoutImages
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.node.addresses import listen_address, machine_addresses
from pyswarm.common.node.advertising import advertise_options
from pyswarm.common.node.data_path_options import data_path_address
from pyswarm.common.node.manager_ports import split_port_flags
from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.common.restic.repository import check_target_url, parse_credentials
from pyswarm.common.values.human import ago, size
from pyswarm.proto.errors import SwarmError

RESTORE_TIMEOUT_SECONDS = 120.0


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
        run(_restore(settings, Path(file).absolute(), key, options))
        return
    assert target_url is not None, "one of the two was given"
    credentials = b"" if credentials_file is None else read_bytes(credentials_file, max_bytes=SMALL_FILE_BYTES_MAX)
    with tempfile.TemporaryDirectory(prefix="pyswarm-restore-") as directory:
        path = Path(directory, "cluster-backup")
        downloaded = run(_download(target_url, path, key=key, credentials=credentials, snapshot_id=snapshot))
        run(_restore(settings, path, key, {**options, **downloaded}))


async def _download(url: str, path: Path, *, key: str, credentials: bytes, snapshot_id: str) -> dict[str, str]:
    """Download a backup of the cluster state to `path`, and return the options that describe it to pyswarmd."""
    check_target_url(url)
    repository = ClusterRepository(url, key=key, credentials=parse_credentials(credentials))
    downloaded, source = await repository.download(path, snapshot_id)
    echo_stderr(f"downloaded backup {downloaded.short_id} of cluster {source.cluster_id}, made {_age(downloaded)}")
    options = {"target_name": source.target_name, "target_url": url}

    try:
        saved = await _find_saved_images(repository, downloaded, path.with_name("whole-backup"))
    except SwarmError as error:
        echo_warnings([f"failed to check the backup's images; the state is restored anyway: {error}"])
        return options
    if saved is None:
        return options

    saved_file = path.with_name("saved-images.json")
    await asyncio.to_thread(saved_file.write_bytes, msgspec.json.encode(saved))
    return {**options, "saved_images_file": str(saved_file)}


async def _find_saved_images(repository: ClusterRepository, backup: ResticSnapshot, path: Path) -> SavedImages | None:
    """Return None if the backup is whole. Otherwise warn, and download the newest whole backup before it to `path`."""
    blobs = await repository.images.blobs() if backup.needed_digests else {}
    if all(has_image(blobs, digest) for digest in backup.needed_digests):
        return None

    digests = frozenset(digest for digest in blobs if has_image(blobs, digest))
    older = [other for other in await repository.backups() if other.created_at < backup.created_at]
    whole = newest_whole_backup(older, blobs)
    incomplete = f"backup {backup.short_id} is incomplete: the target lacks some of its images"
    if whole is None:
        echo_warnings([f"{incomplete}. No earlier backup is whole."])
        return SavedImages(digests)

    echo_warnings(
        [f"{incomplete}. The newest whole backup is {whole.short_id}, made {_age(whole)}, without the later changes."]
    )
    try:
        await repository.download(path, whole.id)
    except SwarmError as error:
        echo_warnings([f"failed to read backup {whole.short_id}, so no service can use its images: {error.message}"])
        return SavedImages(digests)
    return SavedImages(digests, str(path))


def _age(backup: ResticSnapshot) -> str:
    return ago(backup.created_at, SYSTEM_CLOCK.now()).lower()


async def _restore(settings: Settings, path: Path, key: str, options: Mapping[str, Any]) -> None:
    await ensure_running(settings)
    reply = await ask(
        settings,
        "restore",
        timeout_seconds=RESTORE_TIMEOUT_SECONDS,
        say=echo_stderr,
        file=str(path),
        key=key,
        **options,
    )
    summary = restored(
        reply["node_id"], reply["services"], reply["nodes"], reply["removed"], is_autolocked=bool(reply.get("autolock"))
    )
    backed_up = reply.get("backed_up_volumes", ())
    # Reattaching a volume that has a backup would start its service without the data.
    stranded = [
        node
        for node in reply.get("stranded", ())
        if node["is_here"] or not node["volumes"] or not set(node["volumes"]) <= set(backed_up)
    ]
    without_images = msgspec.convert(reply.get("services_without_images", ()), list[ServiceWithoutImages])
    steps = steps_after_restore(reply.get("targets", ()), backed_up, missing_images_step(without_images))
    click.echo(summary + stranded_volumes_text(stranded) + steps + paused_automation_text(reply.get("automation", {})))
