"""`container prune` and `system prune`: free disk space on this node, or on all nodes."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.local_only import require_local_node
from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.local.runtime import connect_runtime
from pyswarm.cli.client.run import run
from pyswarm.cli.client.storage.node_storage import prune_nodes
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import InScript, confirm, force_or_yes_option
from pyswarm.cli.commands.images.build_cache import prune_cache
from pyswarm.cli.commands.shared import echo_deleted, echo_each_failure, parse_filters, prune_filter_option
from pyswarm.cli.library.containers.pruning import remove_containers
from pyswarm.cli.library.images.pruning import remove_images
from pyswarm.cli.library.networks.changes import remove_unused_networks
from pyswarm.cli.library.volumes.node_storage import select_nodes
from pyswarm.cli.library.volumes.removal import find_unused_volumes, remove_volumes
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.images.image_gc import pruned_summary
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import COMMON_FILTERS, build_cache_request
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.human import size
from pyswarm.proto.errors import InvalidArgument, SwarmError


@click.command("prune", cls=Command, help="Remove all stopped containers and their logs.")
@force_or_yes_option
@prune_filter_option
@pass_settings
def prune_containers(settings: Settings, yes: bool, filters: Sequence[str]) -> None:
    criteria = parse_filters(filters, COMMON_FILTERS)
    confirm("This will remove all stopped containers and their logs.", yes=yes, in_script=InScript.READ_ANSWER)
    removed, freed, failures = run(remove_containers(settings, criteria))
    echo_deleted("Containers", removed)
    click.echo(f"Total reclaimed space: {size(freed)}")
    echo_each_failure(failures)


@click.command(
    "prune",
    cls=Command,
    help="Remove stopped containers, unused images and networks, and build cache. Named volumes are kept.",
)
@click.option("-a", "--all", "everything", is_flag=True, help="Remove all unused images, not just dangling ones")
@force_or_yes_option
@click.option("--volumes", is_flag=True, help="Prune anonymous volumes")
@click.option("--safe", is_flag=True, help="Remove only images and build cache that can be fetched or built again")
@click.option(
    "--nodes", "all_nodes", is_flag=True, help="Do what --safe does on every node; --filter node=NODE selects"
)
@prune_filter_option
@pass_settings
def prune_system(
    settings: Settings,
    everything: bool,
    yes: bool,
    volumes: bool,
    safe: bool,
    all_nodes: bool,
    filters: Sequence[str],
) -> None:
    if safe or all_nodes:
        if everything or volumes or (filters and not all_nodes):
            raise InvalidArgument(
                "--safe and --nodes remove only what can be made again, so they take no --all, --volumes or filters",
                remedy="Leave those out, or run `pyswarm system prune` on a node without --safe and --nodes.",
            )
        run(_prune_nodes(settings, parse_filters(filters, ("node",))) if all_nodes else _prune_safely(settings))
        return
    require_local_node(settings)
    criteria = parse_filters(filters, COMMON_FILTERS)
    is_manager = is_served(settings.paths.manager_socket)
    images = "all unused images" if everything else "all dangling images"
    networks = ", the cluster's and this node's unused networks" if is_manager else ", unused networks"
    anonymous = ", unused anonymous volumes" if volumes else ""
    notice = f"This will remove all stopped containers{networks}{anonymous}, build cache, and {images}."
    confirm(notice, yes=yes, in_script=InScript.READ_ANSWER)
    removed, freed, failures = run(remove_containers(settings, criteria))
    echo_deleted("Containers", removed)
    try:
        run(remove_unused_networks(settings, criteria, lambda names: echo_deleted("Networks", names)))
    except SwarmError as error:
        # The manager may be down because the disk is full, so remove images anyway.
        failures.append(error)
    if volumes and (unused := run(find_unused_volumes(settings, criteria))):
        click.echo("Deleted Volumes:")
        _, freed_by_volumes, volume_failures = run(remove_volumes(settings, unused, click.echo))
        freed, failures = freed + freed_by_volumes, failures + volume_failures
    removed, freed_by_images, image_failures = run(remove_images(settings, criteria, everything=everything))
    echo_deleted("Images", removed)
    request = build_cache_request(criteria, everything=everything, keep_bytes=0, now=SYSTEM_CLOCK.now())
    click.echo(f"Total reclaimed space: {size(freed + freed_by_images + run(prune_cache(settings, request)))}")
    echo_each_failure(failures + image_failures)


async def _prune_safely(settings: Settings) -> None:
    async with connect_runtime(settings) as runtime:
        pruned = await runtime.collect_garbage()
    click.echo(f"{pruned_summary(pruned)}\nTotal reclaimed space: {size(pruned.freed_bytes)}")


async def _prune_nodes(settings: Settings, filters: Filters) -> None:
    async with connect(settings) as client:
        nodes = await select_nodes(client, filters)
        pruned, errors = await prune_nodes(client.channel, list(nodes))
    failures = []
    for node_id, node in nodes.items():
        if (error := errors.get(node_id)) is not None:
            failures.append(SwarmError(f"cannot prune {node_name(node)}: {error.message}", remedy=error.remedy))
        else:
            click.echo(f"{node_name(node)}: {pruned_summary(pruned[node_id])}")
    click.echo(f"Total reclaimed space: {size(sum(each.freed_bytes for each in pruned.values()))}")
    echo_each_failure(failures)
