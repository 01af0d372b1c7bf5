"""`pyswarm image …`: the images on this node."""

from collections.abc import Sequence
from typing import Any

import click

from pyswarm.cli.client.local.runtime import RuntimeClient, connect_runtime, find_image
from pyswarm.cli.client.run import query_with, run, run_query, run_with
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    echo_list,
    echo_objects,
    filter_option,
    format_option,
    no_trunc_option,
    object_format_option,
    parse_filters,
    quiet_option,
    run_for_each,
    run_for_names,
)
from pyswarm.cli.lazy_group import Heading, Lazy
from pyswarm.cli.progress.pull import PullLines
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.images.history import COLUMNS as HISTORY_COLUMNS
from pyswarm.cli.view.images.history import history_rows
from pyswarm.cli.view.images.local_images import (
    DIGEST_COLUMNS,
    IMAGE_COLUMNS,
    image_json,
    image_rows,
)
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api import image_list
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import InvalidArgument, SwarmError, Unavailable

_LAZY = {
    "build": Lazy(".images.build:build", "Build an image from a Dockerfile."),
    "import": Lazy(".images.commit_export:import_image", "Create an image with one layer from a tarball."),
    "load": Lazy(".images.transfer:load", "Load images from a tar archive or standard input."),
    "prune": Lazy(".images.prune:prune", "Remove unused images."),
    "push": Lazy(".images.transfer:push", "Upload an image to a registry, or to the cluster."),
    "save": Lazy(".images.transfer:save", "Save one or more images to a tar archive."),
}


image = CommandGroup(
    "image",
    lazy=_LAZY,
    headings=[Heading("Commands", "ls build pull push tag inspect history rm prune save load import")],
    help="Manage the images on this node.",
)


@image.command("ls", help="List images. A name, which may have wildcards, selects those that match it.")
@click.option("-a", "--all", is_flag=True, expose_value=False, help="No effect: all images are always shown")
@click.option("--cluster", is_flag=True, help="List the images stored in the cluster, and the nodes that hold them")
@click.option("--digests", is_flag=True, help="Show digests")
@filter_option
@format_option
@quiet_option
@no_trunc_option
@click.argument("name", metavar="[REPOSITORY[:TAG]]", default="")
@pass_settings
def list_images(
    settings: Settings,
    cluster: bool,
    digests: bool,
    filters: Sequence[str],
    format_: str,
    quiet: bool,
    no_trunc: bool,
    name: str,
) -> None:
    criteria = parse_filters(filters, ("reference", "dangling") if cluster else image_list.FILTERS)
    criteria = criteria.with_value("reference", name) if name else criteria
    if cluster:
        from pyswarm.cli.commands.images.cluster_images import list_cluster_images

        list_cluster_images(settings, criteria, format_=format_, quiet=quiet, full_digest=no_trunc or digests)
        return

    now = SYSTEM_CLOCK.now()
    images = query_with(connect_runtime(settings), lambda runtime: runtime.matching_images(criteria, now=now))
    rows = image_rows(images, now=now, no_trunc=no_trunc)
    columns = DIGEST_COLUMNS if digests else IMAGE_COLUMNS
    echo_list(rows, columns, format_=format_, quiet=quiet)


@image.command(help="Display detailed information on one or more images.")
@object_format_option
@click.argument("names", metavar="IMAGE...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, format_: str, names: Sequence[str]) -> None:
    async def find() -> tuple[list[dict[str, Any]], list[SwarmError]]:
        async with connect_runtime(settings) as runtime:
            images = await runtime.image_details()

            async def find_one(name: str) -> dict[str, Any]:
                image = find_image(images, name)
                return image_json(image, await runtime.image_config(image.id))

            return await run_for_each(names, find_one)

    objects, failures = run_query(find())
    echo_objects(objects, format_)
    echo_each_failure(failures)


@image.command(help="Download an image from a registry.")
@click.option("-q", "--quiet", is_flag=True, help="Only print the image's name")
@click.option("-a", "--all-tags", is_flag=True, help="Download all tagged images in the repository")
@click.option(
    "--platform", default="", metavar="linux/ARCHITECTURE", help="Pull for this platform instead of this node's"
)
@click.argument("reference", metavar="NAME[:TAG|@DIGEST]")
@pass_settings
def pull(settings: Settings, quiet: bool, all_tags: bool, platform: str, reference: str) -> None:
    image_ref = parse_reference(reference)
    if all_tags and (image_ref.digest or reference.endswith(f":{image_ref.tag}")):
        raise InvalidArgument(
            "--all-tags cannot be used with a tag or digest", remedy=f"Specify only the repository: {image_ref.name}."
        )
    if platform and not platform.startswith("linux/"):
        if "/" in platform:
            raise InvalidArgument(
                f"images for {platform} cannot be pulled", remedy="Specify a Linux platform, such as linux/arm64."
            )
        platform = "" if platform == "linux" else f"linux/{platform}"

    async def pull_images() -> None:
        async with connect_runtime(settings) as runtime:
            tags = await runtime.remote_tags(reference) if all_tags else ()
            for name in [f"{image_ref.name}:{tag}" for tag in tags] if all_tags else [reference]:
                lines = PullLines()
                digest = await _pull(runtime, name, platform, lines, quiet=quiet)
                if not quiet:
                    status = "Downloaded newer image" if lines.has_new_layers else "Image is up to date"
                    click.echo(f"Digest: {digest}\nStatus: {status} for {parse_reference(name)}")

    run(pull_images())
    click.echo(image_ref.name if all_tags else str(image_ref))


async def _pull(runtime: RuntimeClient, reference: str, platform: str, lines: PullLines, *, quiet: bool) -> str:
    """Pull an image, print the progress, and return the image's digest."""
    async for progress in runtime.pull(reference, platform=platform):
        if progress.HasField("image"):
            return progress.image.digest
        for line in lines.lines_for(progress.layer, progress.status, progress.current_bytes, progress.total_bytes):
            if not quiet:
                click.echo(line)
    raise Unavailable(f"the runtime ended the pull of {reference} without a result", remedy="Try again.")


@image.command(help="Show the history of an image, newest first.")
@click.option(
    "-H", "--human/--no-human", default=True, help="Print sizes and dates in human readable format (default true)"
)
@format_option
@quiet_option
@no_trunc_option
@click.argument("name", metavar="IMAGE")
@pass_settings
def history(settings: Settings, human: bool, format_: str, quiet: bool, no_trunc: bool, name: str) -> None:
    async def find() -> tuple[str, dict[str, Any], list[int]]:
        async with connect_runtime(settings) as runtime:
            stored = find_image(await runtime.image_details(), name)
            return stored.id, *await runtime.history(stored.id)

    image_id, config, sizes = run_query(find())
    rows = history_rows(image_id, config, sizes, now=SYSTEM_CLOCK.now(), no_trunc=no_trunc, human=human)
    echo_list(rows, HISTORY_COLUMNS, format_=format_, quiet=quiet)


@image.command(help="Give an image another name. TARGET_IMAGE then refers to SOURCE_IMAGE. An existing tag is moved.")
@click.argument("source", metavar="SOURCE_IMAGE[:TAG]")
@click.argument("target", metavar="TARGET_IMAGE[:TAG]")
@pass_settings
def tag(settings: Settings, source: str, target: str) -> None:

    run_with(connect_runtime(settings), lambda runtime: runtime.tag(source, target))


@image.command("rm", help="Remove one or more images.")
@click.option(
    "--cluster", is_flag=True, help="Stop storing the images in the cluster; the nodes' copies can then be pruned"
)
@click.option("-f", "--force", is_flag=True, help="Force removal of the image, with all of its tags")
@click.argument("names", metavar="IMAGE...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, cluster: bool, force: bool, names: Sequence[str]) -> None:
    if cluster:
        from pyswarm.cli.commands.images.cluster_images import remove_from_cluster

        echo_each_failure(run(remove_from_cluster(settings, names)))
        return

    async def remove_one(runtime: RuntimeClient, name: str) -> None:
        untagged, deleted = await runtime.remove(name, force=force)
        for text in untagged:
            click.echo(f"Untagged: {text}")
        for text in deleted:
            click.echo(f"Deleted: {text}")

    echo_each_failure(run_for_names(connect_runtime(settings), names, remove_one))
