"""`pyswarm volume target browse` and `restore`, and `volume protect`, `unprotect` and `restore-file`."""

import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path, PurePosixPath
from typing import BinaryIO, TypeVar

import click

from pyswarm.cli.client.run import run_with
from pyswarm.cli.client.storage.backup_targets import TargetBackupsClient, connect_target_backups
from pyswarm.cli.client.storage.volumes import VolumesClient
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import backup_target_option, echo_list, echo_stderr, format_option, quiet_option
from pyswarm.cli.commands.volumes.operations import node_option, operation_wait_options, run_operation
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes import target_contents as view
from pyswarm.common.atomic_file import Sync, open_atomic
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line
from pyswarm.common.values.human import size
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from pyswarm.proto.model.volumes import VolumeOperation
from pyswarm.proto.v1 import backup_targets_pb2 as pb

T = TypeVar("T")


@click.command(
    cls=Command,
    help="List a target's volumes, a volume's backups, or a backup's files. Removed volumes are listed too. ID may be "
    "`latest`, and PATH starts at the volume's root. `:cluster` stands for the cluster's state.",
)
@format_option
@quiet_option
@click.argument("target", metavar="TARGET")
@click.argument("name", metavar="[VOLUME", required=False)
@click.argument("id", metavar="[ID", required=False)
@click.argument("path", metavar="[PATH]]]", default="")
@pass_settings
def browse(
    settings: Settings, format_: str, quiet: bool, target: str, name: str | None, id: str | None, path: str
) -> None:
    if name is None:
        rows = view.volume_rows(_call(settings, lambda client: client.volumes(_checked_text(target))))
        echo_list(rows, view.VOLUME_COLUMNS, format_=format_, quiet=quiet, id_key="Name")
    elif id is None:
        backups = _call(settings, lambda client: client.backups(_selector(target, name, "latest")))
        echo_list(view.backup_rows(backups, now=SYSTEM_CLOCK.now()), view.BACKUP_COLUMNS, format_=format_, quiet=quiet)
    else:
        files = _call(settings, lambda client: client.files(_selector(target, name, id), _checked_text(path)))
        echo_list(view.file_rows(files), view.FILE_COLUMNS, format_=format_, quiet=quiet, id_key="Path")


@click.command(
    cls=Command,
    help="Restore any volume in a backup target, also one that was removed. It gets the driver that it had, but no "
    "backup policy or other options. ID is from `volume target browse` (default: the latest backup).",
)
@click.option("--as", "new_name", metavar="NAME", help="Name of the restored volume (default: the one that it had)")
@click.option("--to", "to_node", default="", metavar="NODE", help="Node to restore on; a new local volume needs one")
@click.option(
    "--replace", "may_replace", is_flag=True, help="If the volume exists, replace its data and keep that as a copy"
)
@node_option
@operation_wait_options
@click.argument("target", metavar="TARGET")
@click.argument("name", metavar="VOLUME")
@click.argument("id", metavar="[ID]", default="latest")
@pass_settings
def restore(
    settings: Settings,
    new_name: str | None,
    to_node: str,
    may_replace: bool,
    node: str,
    detach: bool,
    target: str,
    name: str,
    id: str,
) -> None:
    if new_name == "":  # an unset shell variable must not select the volume itself
        raise InvalidArgument("--as is empty", remedy="Give it a value, or leave it out.")

    async def start(client: VolumesClient) -> VolumeOperation:
        request = pb.RestoreTargetVolumeRequest(
            backup=_selector(target, name, id),
            new_name=new_name or "",
            to_node=await client.resolve_self(to_node),
            may_replace=may_replace,
            node=await client.resolve_self(node),
        )
        async with connect_target_backups(settings) as backups:
            return await backups.restore(request)

    run_operation(settings, start, detach=detach)


@click.command(
    cls=Command,
    help="Protect a backup from expiry. The backups of other volumes that were made with it are protected too. "
    "ID may be `latest`. `:cluster` stands for the cluster's state.",
)
@backup_target_option
@click.argument("name", metavar="VOLUME")
@click.argument("id", metavar="ID")
@pass_settings
def protect(settings: Settings, target: str, name: str, id: str) -> None:
    _set_protection(settings, _selector(target, name, id), is_protected=True)


@click.command(
    cls=Command,
    help="Let a protected backup expire again. This includes the other volumes' backups that were made with it.",
)
@backup_target_option
@click.argument("name", metavar="VOLUME")
@click.argument("id", metavar="ID")
@pass_settings
def unprotect(settings: Settings, target: str, name: str, id: str) -> None:
    _set_protection(settings, _selector(target, name, id), is_protected=False)


def _set_protection(settings: Settings, selector: pb.BackupSelector, *, is_protected: bool) -> None:
    for backup in _call(settings, lambda client: client.set_protection(selector, is_protected=is_protected)):
        click.echo(view.protection_line(backup, now=SYSTEM_CLOCK.now()))


@click.command(
    "restore-file",
    cls=Command,
    help="Copy one file from a backup to this machine. The volume is not changed. ID may be `latest`, and PATH starts "
    "at the volume's root. DEST is a file, a directory, or `-` for standard output (default: the current directory).",
)
@backup_target_option
@click.option("-f", "--force", is_flag=True, help="Replace the destination if it exists")
@click.argument("name", metavar="VOLUME")
@click.argument("id", metavar="ID")
@click.argument("path", metavar="PATH")
@click.argument("destination", metavar="[DEST]", default=".")
@pass_settings
def restore_file(settings: Settings, target: str, force: bool, name: str, id: str, path: str, destination: str) -> None:
    selector = _selector(target, name, id)

    def download(output: BinaryIO) -> tuple[pb.BackupFile, int]:
        async def copy(client: TargetBackupsClient) -> tuple[pb.BackupFile, int]:
            original, size_bytes = pb.BackupFile(), 0
            async for chunk in client.read_file(selector, _checked_text(path)):
                original.MergeFrom(chunk.file)
                size_bytes += output.write(chunk.data)
            return original, size_bytes

        return _call(settings, copy)

    if destination == "-":
        if sys.stdout.isatty():
            raise InvalidArgument(
                "refusing to write a file from a backup to a terminal", remedy="Redirect the output, or name a file."
            )
        download(sys.stdout.buffer)
        sys.stdout.buffer.flush()
        return
    file = _destination_file(destination, path)
    with _create_private_file(file, may_replace=force) as output:
        original, size_bytes = download(output)
    echo_stderr(escape_line(f"Restored {path} ({size(size_bytes)}) to {file}."))
    echo_stderr(view.ownership_hint(original))


def _destination_file(destination: str, path: str) -> Path:
    """If DEST is a directory, the file name comes from the user's PATH argument, never from the backup or manager."""
    if not destination:
        raise InvalidArgument("the destination is empty", remedy="Give a file or a directory, or leave it out.")
    if not (destination.endswith(("/", os.sep)) or Path(destination).is_dir()):
        return Path(destination)
    name = PurePosixPath(path).name
    # On Windows, `a\b`, `c:a` and `a:stream` are not plain file names.
    if name in ("", "..") or (sys.platform == "win32" and ("\\" in name or ":" in name)):
        raise InvalidArgument(f"{path!r} does not end in a file name", remedy="Name a file, or give a file as DEST.")
    return Path(destination, name)


@contextmanager
def _create_private_file(file: Path, *, may_replace: bool) -> Iterator[BinaryIO]:
    """Yield a file that only its owner can read, and that gets its name once it is complete. Links are not followed."""

    def check_destination() -> None:
        if file.is_symlink() or (file.exists() and not file.is_file()):
            raise InvalidArgument(f"{file} is not a regular file", remedy="Choose another destination.")
        if file.exists() and not may_replace:
            raise AlreadyExists(f"{file} already exists", remedy="Choose another destination, or give --force.")

    try:
        check_destination()
        temporary = file.with_name(f".pyswarm-{os.urandom(8).hex()}")
        with open_atomic(file, sync=Sync.FULL, mode=0o600, temporary=temporary) as output:
            yield output
            check_destination()
    except OSError as error:
        raise FailedPrecondition(
            f"failed to write {file}: {error.strerror}", remedy="Choose a directory that exists and has free space."
        ) from error


def _selector(target: str, name: str, id: str) -> pb.BackupSelector:
    if not id:  # an unset shell variable must not select the latest backup
        raise InvalidArgument("the ID is empty", remedy="Give the ID of a backup, or `latest`.")
    target, name, id = map(_checked_text, (target, name, id))
    return pb.BackupSelector(target=target, volume=name, id="" if id == "latest" else id)


def _checked_text(text: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(
            f"{text!a} is not UTF-8, so restic cannot select it",
            remedy="Restore the whole backup beside the volume: "
            "`pyswarm volume target restore --as NAME TARGET VOLUME ID`.",
        ) from None
    return text


def _call(settings: Settings, request: Callable[[TargetBackupsClient], Awaitable[T]]) -> T:

    return run_with(connect_target_backups(settings), request)
