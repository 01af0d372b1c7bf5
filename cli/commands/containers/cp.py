"""`pyswarm container cp`: copy files between this machine and a container, running or not."""

import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.command_classes import Command, all_of
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.remote_fallback import on_container_or_task
from pyswarm.cli.library.containers.copying import Copier, Copy
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument

copy_options = all_of(
    click.option(
        "-a", "--archive", is_flag=True, help="Archive mode: also preserve uid/gid when copying from a container"
    ),
    click.option("-L", "--follow-link", is_flag=True, help="Always follow a symbolic link in the source path"),
    click.option(
        "-q", "--quiet", is_flag=True, expose_value=False, help="No effect; accepted for compatibility with Docker"
    ),
)


@click.command(
    "cp",
    cls=Command,
    help=(
        "Copy files/folders between a container and the local filesystem. On a manager or with a context, that may be "
        "a task on any node. Use - to read or write a tar archive on the standard streams."
    ),
)
@copy_options
@click.argument("source", metavar="[CONTAINER:]SOURCE")
@click.argument("target", metavar="[CONTAINER:]TARGET")
@pass_settings
def copy(settings: Settings, archive: bool, follow_link: bool, source: str, target: str) -> int:
    request = parse_copy(source, target, follows_link=follow_link, keeps_owners=archive)

    async def copy_files() -> int:
        async with connect_containers(settings) as client:
            copier = Copier(
                client, await client.find(request.container), _unpack, stdin=sys.stdin.buffer, stdout=sys.stdout.buffer
            )
            await copier.copy(request)
        return 0

    def remote(task: str) -> int:
        from pyswarm.cli.commands.containers.task_copy import copy_with_task

        return copy_with_task(settings, request._replace(container=task))

    return on_container_or_task(settings, request.container, local=lambda: run(copy_files()), remote=remote)


def parse_copy(source: str, target: str, *, follows_link: bool, keeps_owners: bool) -> Copy:
    """Raises InvalidArgument."""
    (from_container, from_path), (to_container, to_path) = _split_argument(source), _split_argument(target)
    if from_container and to_container:
        raise InvalidArgument("copying between containers is not supported", remedy="Copy to this node first.")
    if not from_container and not to_container:
        raise InvalidArgument(
            "the source or the target must be in a container", remedy="Specify one of them as CONTAINER:/path."
        )
    return Copy(from_container or to_container, from_path, to_path, bool(from_container), follows_link, keeps_owners)


def _split_argument(text: str) -> tuple[str, str]:
    """Return (container, path), with "" for a local path. A local path with a colon is absolute or starts with `.`."""
    container, colon, path = text.partition(":")
    is_local = not colon or text.startswith(("/", ".")) or os.path.isabs(text)
    return ("", text) if is_local else (container, f"/{path.lstrip('/')}")


async def _unpack(archive: AsyncIterator[bytes], source: str, directory: Path, *, keeps_owners: bool) -> None:
    # GNU tar creates links last, so an archive cannot write through a link that it contains.
    owners = "--same-owner" if keeps_owners else "--no-same-owner"
    command = ("tar", "-xf", "-", "-C", str(directory), "--numeric-owner", owners)
    with subprocess.Popen(command, stdin=subprocess.PIPE) as process:  # noqa: ASYNC220 - no other task is running
        assert process.stdin is not None, "stdin is a pipe"
        with suppress(BrokenPipeError), process.stdin as stdin:  # tar prints its own error if it stops reading
            async for chunk in archive:
                stdin.write(chunk)
    if process.returncode:
        raise FailedPrecondition(f"failed to extract {source} to {directory}", remedy="See tar's error above.")
