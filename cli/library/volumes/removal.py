"""Prune this node's volumes, and tell which service a removed volume leaves without its data."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.local.local_only import require_local_node
from pyswarm.cli.client.local.node_files import node_file_reader
from pyswarm.cli.client.local.runtime import connect_runtime, report_event
from pyswarm.cli.client.run import run
from pyswarm.cli.commands.shared import collect_failures
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import VolumeSelection, prune_event, select_volumes
from pyswarm.common.node.kept_volumes import read_kept_volumes_for_pruning
from pyswarm.common.node.required_volumes import RequiredVolumes
from pyswarm.proto.errors import SwarmError


def lost_volume_warnings(settings: Settings, name: str) -> list[str]:
    volumes = RequiredVolumes(settings.paths)
    try:
        service = volumes.affected_service(name)
    except PermissionError:
        # Only root can look into the data root, but this volume is known to have been removed on request.
        required = volumes.read(node_file_reader(settings.paths)).get(name)
        service = "" if required is None or required.is_inherited else required.service
    if not service:
        return []
    return [
        f"volume {name} had data of service {service}, whose next task will wait for it. `pyswarm why {service}` then "
        f"lists the ways to get the data back. To start empty, run `pyswarm volume create {name}`."
    ]


def unused_volumes(settings: Settings, filters: Filters) -> list[str]:
    """Return the names of the volumes to prune, and print why other unused volumes are kept."""
    require_local_node(settings)
    service_data = read_kept_volumes_for_pruning(settings.paths, node_file_reader(settings.paths))

    async def select() -> VolumeSelection:
        async with connect_runtime(settings) as runtime:
            volumes = await runtime.volume_details()
        return select_volumes(volumes, filters, service_data=service_data, now=SYSTEM_CLOCK.now())

    selection = run(select())
    for name, reason in selection.spared.items():
        click.echo(f"{name} is kept: {reason}.", err=True)
    return selection.removed


def remove_volumes(settings: Settings, names: Sequence[str]) -> tuple[int, list[SwarmError]]:
    """Remove the volumes and print their names; return the bytes reclaimed and the failures."""

    async def remove_all() -> tuple[int, list[SwarmError]]:
        async with connect_runtime(settings) as runtime:
            sizes, removed = (await runtime.disk_usage()).volumes, []

            async def remove_one(name: str) -> None:
                await runtime.remove_volume(name)
                removed.append(name)
                click.echo(name)

            failures = await collect_failures(names, remove_one)
        freed = sum(sizes.get(name, 0) for name in removed)
        await report_event(settings, prune_event("volume", freed))
        return freed, failures

    click.echo("Deleted Volumes:")
    return run(remove_all())
