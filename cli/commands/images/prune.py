"""`pyswarm image prune`: free disk space on this node. Every service update leaves the previous image behind."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.local.node_files import node_file_reader
from pyswarm.cli.client.local.runtime import connect_runtime, report_event
from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import InScript, confirm, force_or_yes_option
from pyswarm.cli.commands.images.build_cache import cache_records
from pyswarm.cli.commands.shared import echo_each_failure, parse_filters, prune_filter_option
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import (
    IMAGE_FILTERS,
    image_removal_request,
    prune_event,
    select_images,
)
from pyswarm.common.node.kept_images import read_kept_images
from pyswarm.common.rules.storage.disk_totals import cache_totals
from pyswarm.common.values.human import size
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError


@click.command(cls=Command, help="Remove unused images.")
@click.option("-a", "--all", "everything", is_flag=True, help="Remove all unused images, not just dangling ones")
@force_or_yes_option
@prune_filter_option
@pass_settings
def prune(settings: Settings, everything: bool, yes: bool, filters: Sequence[str]) -> None:
    parsed_filters = parse_filters(filters, IMAGE_FILTERS)
    description = "all unused images" if everything else "all dangling images"
    confirm(f"This will remove {description}.", yes=yes, in_script=InScript.READ_ANSWER)
    freed, failures = run(remove_images(settings, parsed_filters, everything=everything))
    click.echo(f"Total reclaimed space: {size(freed)}")
    if cached_bytes := cache_totals(run(cache_records(settings))).reclaimable_bytes:
        click.echo(f"The build cache holds another {size(cached_bytes)}: `pyswarm builder prune` frees it.", err=True)
    echo_each_failure(failures)


async def remove_images(settings: Settings, filters: Filters, *, everything: bool) -> tuple[int, list[SwarmError]]:
    """Remove the matching images; return the bytes that this freed, and the failures."""
    freed, lines = 0, ["Deleted Images:"]
    failures: list[SwarmError] = []
    async with connect_containers(settings) as containers, connect_runtime(settings) as runtime:
        used_ids, images = await containers.used_images(), await runtime.image_details()
        held_images = read_kept_images(settings.paths.kept_images_file, node_file_reader(settings.paths))
        filters = filters.with_value("dangling", "false" if everything else "true")
        for image in select_images(images, filters, used_ids=used_ids, kept=held_images, now=SYSTEM_CLOCK.now()):
            try:
                removed = await runtime.send_removal(image_removal_request(image))
            except (NotFound, FailedPrecondition):  # removed or retagged meanwhile, or now in use
                continue
            except SwarmError as error:
                failures.append(error)
                continue
            lines += [
                *(f"untagged: {name}" for name in removed.untagged),
                *(f"deleted: {id}" for id in removed.deleted),
            ]
            freed += removed.freed_bytes
    await report_event(settings, prune_event("image", freed))
    if lines[1:]:
        click.echo("\n".join([*lines, ""]))
    return freed, failures
