"""`container diff`, `commit` and `export`, and `image import`: convert between containers, tar archives and images."""

import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO

import click

from pyswarm.cli.atomic_file import open_archive_output
from pyswarm.cli.client.builds.build import builder_of
from pyswarm.cli.client.local.runtime import CHUNK_BYTES, runtime_channel
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.library.containers.filesystem import commit_container, export_container, list_changes
from pyswarm.cli.settings import Settings
from pyswarm.common.printable import escape_line
from pyswarm.proto.v1 import build_pb2 as pb

_changes_option = click.option(
    "-c",
    "--change",
    "changes",
    multiple=True,
    metavar="INSTRUCTION",
    help="Apply a Dockerfile instruction, such as ENV or CMD",
)


@click.command(
    cls=Command, help="List the changes to a container's filesystem. Files are added (A), changed (C) or deleted (D)."
)
@click.argument("container")
@pass_settings
def diff(settings: Settings, container: str) -> None:
    for change in run(list_changes(settings, container)).changes:
        path = change.path.decode(errors="surrogateescape")
        click.echo(f"{'CAD'[change.kind]} {escape_line(path)}")


@click.command(cls=Command, help="Create a new image from a container's changes. Mounts are not included.")
@click.option("-a", "--author", default="", metavar="TEXT", help="Author of the image")
@_changes_option
@click.option("-m", "--message", default="", metavar="TEXT", help="Commit message")
@click.option("-p", "--pause/--no-pause", default=True, help="Pause the container during commit (default true)")
@click.argument("container")
@click.argument("name", metavar="[REPOSITORY[:TAG]]", default="")
@pass_settings
def commit(
    settings: Settings, author: str, changes: Sequence[str], message: str, pause: bool, container: str, name: str
) -> None:
    request = pb.CommitContainerRequest(name=name, author=author, comment=message, changes=changes, no_pause=not pause)

    click.echo(run(commit_container(settings, container, request)).image_id)


@click.command(cls=Command, help="Export a container's filesystem as a tar archive. Mounts are not included.")
@click.option("-o", "--output", "file", metavar="FILE", help="Write to a file, instead of STDOUT")
@click.argument("container")
@pass_settings
def export(settings: Settings, file: str | None, container: str) -> None:
    with open_archive_output(file) as archive:
        run(export_container(settings, container, archive))


@click.command(
    "import", cls=Command, help="Create an image with one layer from a tarball. The tarball may be compressed."
)
@_changes_option
@click.option("-m", "--message", default="", metavar="TEXT", help="Commit message for the imported image")
@click.option("--platform", default="", metavar="PLATFORM", help="Platform of the image (default: this node's)")
@click.argument("source", metavar="FILE|URL|-")
@click.argument("name", metavar="[REPOSITORY[:TAG]]", default="")
@pass_settings
def import_image(
    settings: Settings, changes: Sequence[str], message: str, platform: str, source: str, name: str
) -> None:
    address = source if "://" in source else ""

    async def inputs(archive: BinaryIO) -> AsyncIterator[pb.ImportImageInput]:
        yield pb.ImportImageInput(name=name, comment=message, changes=changes, platform=platform, address=address)
        while not address and (data := archive.read(CHUNK_BYTES)):
            yield pb.ImportImageInput(data=data)

    async def import_archive(archive: BinaryIO) -> pb.BuildResult:
        async with runtime_channel(settings, starts=True) as channel:
            return await builder_of(channel).ImportImage(inputs(archive))

    with ExitStack() as stack:
        archive = sys.stdin.buffer if address or source == "-" else stack.enter_context(Path(source).open("rb"))
        click.echo(run(import_archive(archive)).image_id)
