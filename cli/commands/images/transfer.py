"""`image push`, `image save` and `image load`: transfer images to registries and archives."""

import sys
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import BinaryIO

import click

from pyswarm.cli.atomic_file import open_archive_output
from pyswarm.cli.client.local.local_only import reaches_node
from pyswarm.cli.client.local.runtime import connect_runtime
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.flags.unsupported import unsupported_option
from pyswarm.cli.progress.pull import PullLines
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.images.local_images import StoredImage
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import InvalidArgument


@click.command(cls=Command, help="Upload an image to a registry, or to the cluster.")
@click.option(
    "--cluster",
    is_flag=True,
    help="Store the image in the cluster: three nodes hold it, and the others pull it from them",
)
@click.option("-a", "--all-tags", is_flag=True, help="Push all tags of the repository")
@click.option("-q", "--quiet", is_flag=True, help="Only print the image's name")
@click.option(
    "--compression",
    type=click.Choice(["gzip", "zstd"]),
    default="gzip",
    show_default=True,
    help=(
        "Compression for layers that the registry lacks and that are not compressed yet. Old clients cannot read zstd"
    ),
)
@unsupported_option("--platform", remedy="A node stores images only for its own platform.")
@click.argument("reference", metavar="NAME[:TAG]")
@pass_settings
def push(settings: Settings, cluster: bool, all_tags: bool, quiet: bool, compression: str, reference: str) -> None:
    name = parse_reference(reference)
    has_tag = reference.endswith(f":{name.tag}")
    if all_tags and has_tag:
        raise InvalidArgument("--all-tags cannot be used with a tag", remedy=f"Remove the tag {name.tag}.")
    if cluster:
        if all_tags:
            raise InvalidArgument("--all-tags cannot be used with --cluster", remedy="Push each tag separately.")
        from pyswarm.cli.commands.images.cluster_images import push_and_echo

        run(push_and_echo(settings, reference, quiet=quiet))
        return

    async def push_image() -> None:
        lines = PullLines()
        async with connect_runtime(settings) as runtime:
            async for step in runtime.push(reference, all_tags=all_tags, compression=compression):
                for line in lines.lines_for(step.layer, step.status, step.current_bytes, 0) if not quiet else ():
                    click.echo(line)
                if step.digest and not quiet:
                    click.echo(f"{step.tag}: digest: {step.digest} size: {step.size_bytes}")
                if step.digest != step.former_digest:
                    click.echo(
                        f"The layers were recompressed; the image's previous digest was {step.former_digest}", err=True
                    )

    if not quiet:
        if not all_tags and not has_tag:
            click.echo(f"Using default tag: {name.tag}")
        click.echo(f"The push refers to repository [{name.name}]")
    run(push_image())
    if quiet:
        click.echo(name.name if all_tags else str(name))


@click.command(
    cls=Command,
    help=(
        "Load images from a tar archive or standard input. The archive is an OCI layout, or the output of `docker "
        "save`. Through a context, the cluster stores them."
    ),
)
@click.option("-i", "--input", "file", metavar="FILE", help="Read from a tar archive file, instead of STDIN")
@click.option("-q", "--quiet", is_flag=True, help="Suppress the load output")
@pass_settings
def load(settings: Settings, file: str | None, quiet: bool) -> None:
    async def load_from(archive: BinaryIO) -> tuple[list[StoredImage], dict[str, str]]:
        async with connect_runtime(settings, starts=True) as runtime:
            return await runtime.load(archive)

    if file is None and sys.stdin.isatty():
        raise InvalidArgument("nothing to load", remedy="Use -i FILE, or redirect an archive to standard input.")
    with nullcontext(sys.stdin.buffer) if file is None else Path(file).open("rb") as archive:
        if settings.context is None:
            loaded, lone_tags = run(load_from(archive))
        else:
            from pyswarm.cli.library.images.remote_builds import load_into_cluster, store_in_cluster

            if not reaches_node(settings):
                names = run(load_into_cluster(settings, archive))
                for name in names if not quiet else ():
                    click.echo(f"Loaded image: {name}")
                return
            loaded, lone_tags = run(load_from(archive))
            run(store_in_cluster(settings, [name for image in loaded for name in image.references]))
    for loaded_image in loaded if not quiet else ():
        for name in loaded_image.references or ():
            click.echo(f"Loaded image: {name}")
        if not loaded_image.references:
            click.echo(f"Loaded image ID: {loaded_image.id}")
        if tag := lone_tags.get(loaded_image.id):
            short = loaded_image.id.removeprefix("sha256:")[:12]
            click.echo(
                f"The archive has the tag {tag} but no name for this image. To name it, run: pyswarm image tag "
                f"{short} NAME:{tag}",
                err=True,
            )


@click.command(
    cls=Command,
    help=(
        "Save one or more images to a tar archive. `image load`, `docker load` and OCI tools can read it. A name "
        "without a tag selects all of its tags."
    ),
)
@click.option("-o", "--output", "file", metavar="FILE", help="Write to a file, instead of STDOUT")
@unsupported_option("--platform", remedy="A node stores images only for its own platform.")
@click.argument("names", metavar="IMAGE...", nargs=-1, required=True)
@pass_settings
def save(settings: Settings, file: str | None, names: Sequence[str]) -> None:
    async def save_to(archive: BinaryIO) -> None:
        async with connect_runtime(settings) as runtime:
            async for chunk in runtime.save(names):
                archive.write(chunk)

    with open_archive_output(file) as archive:
        run(save_to(archive))
        archive.flush()
