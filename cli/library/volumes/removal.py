"""Prune this node's volumes, and tell which service a removed volume leaves without its data."""

from collections.abc import Callable, Sequence

from pyswarm.cli import notices
from pyswarm.cli.client.local.local_only import require_local_node
from pyswarm.cli.client.local.node_files import node_file_reader
from pyswarm.cli.client.local.runtime import connect_runtime, report_event
from pyswarm.cli.library.pruning import Pruned
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import prune_event, select_volumes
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


async def find_unused_volumes(settings: Settings, filters: Filters) -> list[str]:
    """Return the names of the volumes to prune, and note why other unused volumes are kept."""
    require_local_node(settings)
    service_data = read_kept_volumes_for_pruning(settings.paths, node_file_reader(settings.paths))
    async with connect_runtime(settings) as runtime:
        volumes = await runtime.volume_details()

    selection = select_volumes(volumes, filters, service_data=service_data, now=SYSTEM_CLOCK.now())
    for name, reason in selection.spared.items():
        notices.note(f"{name} is kept: {reason}.")
    return selection.removed


async def remove_volumes(settings: Settings, names: Sequence[str], on_removed: Callable[[str], None]) -> Pruned:
    removed: list[str] = []
    failures: list[SwarmError] = []
    async with connect_runtime(settings) as runtime:
        sizes = (await runtime.disk_usage()).volumes
        for name in names:
            try:
                await runtime.remove_volume(name)
            except SwarmError as error:
                failures.append(error)
            else:
                removed.append(name)
                on_removed(name)

    freed = sum(sizes.get(name, 0) for name in removed)
    await report_event(settings, prune_event("volume", freed))
    return Pruned(removed, freed, failures)
