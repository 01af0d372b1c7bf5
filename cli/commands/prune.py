"""`container prune` and `system prune`: free disk space on this node."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.containers import connect_containers
from pyswarm.cli.client.local_only import require_local_node
from pyswarm.cli.client.local_socket import is_served
from pyswarm.cli.client.run import run
from pyswarm.cli.client.runtime import report_event
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.images.build_cache import prune_cache
from pyswarm.cli.commands.images.prune import remove_images
from pyswarm.cli.commands.networks.network import remove_unused_networks
from pyswarm.cli.commands.shared import collect_failures, echo_each_failure, parse_filters, prune_filter_option
from pyswarm.cli.commands.volumes.remove import remove_volumes, unused_volumes
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import COMMON_FILTERS, build_cache_request, prune_event, select_containers
from pyswarm.common.values.human import size
from pyswarm.proto.errors import SwarmError


@click.command("prune", cls=Command, help="Remove all stopped containers and their logs.")
@click.option("-f", "--force", is_flag=True, help="Do not prompt for confirmation")
@prune_filter_option
@pass_settings
def prune_containers(settings: Settings, force: bool, filters: Sequence[str]) -> None:
    criteria = parse_filters(filters, COMMON_FILTERS)
    if not force:
        click.confirm("This will remove all stopped containers and their logs. Continue?", abort=True, err=True)
    freed, failures = run(_remove_containers(settings, criteria))
    click.echo(f"Total reclaimed space: {size(freed)}")
    echo_each_failure(failures)


async def _remove_containers(settings: Settings, filters: Filters) -> tuple[int, list[SwarmError]]:
    """Remove stopped containers; return the bytes reclaimed and the failures."""
    removed: list[str] = []
    async with connect_containers(settings) as client:
        selected = select_containers(*await client.snapshot(filters), filters, now=SYSTEM_CLOCK.now())
        stopped_ids = [view.container.id for view in selected]
        sizes = await client.written_bytes() if stopped_ids else {}

        async def remove(container_id: str) -> None:
            await client.remove(container_id, force=False)
            removed.append(container_id)

        failures = await collect_failures(stopped_ids, remove)
    if removed:
        click.echo("\n".join(["Deleted Containers:", *removed, ""]))
    freed = sum(sizes.get(container_id, 0) for container_id in removed)
    await report_event(settings, prune_event("container", freed))
    return freed, failures


@click.command(
    "prune",
    cls=Command,
    help="Remove stopped containers, unused images and networks, and build cache. Named volumes are kept.",
)
@click.option("-a", "--all", "everything", is_flag=True, help="Remove all unused images, not just dangling ones")
@click.option("-f", "--force", is_flag=True, help="Do not prompt for confirmation")
@click.option("--volumes", is_flag=True, help="Prune anonymous volumes")
@prune_filter_option
@pass_settings
def prune_system(settings: Settings, everything: bool, force: bool, volumes: bool, filters: Sequence[str]) -> None:
    require_local_node(settings)
    criteria = parse_filters(filters, COMMON_FILTERS)
    is_manager = is_served(settings.paths.manager_socket)
    if not force:
        images = "all unused images" if everything else "all dangling images"
        networks = ", the cluster's and this node's unused networks" if is_manager else ", unused networks"
        anonymous = ", unused anonymous volumes" if volumes else ""
        click.confirm(
            f"This will remove all stopped containers{networks}{anonymous}, build cache, and {images}. Continue?",
            abort=True,
            err=True,
        )
    freed, failures = run(_remove_containers(settings, criteria))
    try:
        run(remove_unused_networks(settings, criteria))
    except SwarmError as error:
        # The manager may be down because the disk is full, so remove images anyway.
        failures.append(error)
    if volumes and (unused := unused_volumes(settings, criteria)):
        failures += remove_volumes(settings, unused)
    freed_by_images, image_failures = run(remove_images(settings, criteria, everything=everything))
    request = build_cache_request(criteria, everything=everything, keep_bytes=0, now=SYSTEM_CLOCK.now())
    click.echo(f"Total reclaimed space: {size(freed + freed_by_images + run(prune_cache(settings, request)))}")
    echo_each_failure(failures + image_failures)
