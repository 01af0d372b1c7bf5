"""Remove this node's stopped containers."""

from pyswarm.cli.client.local.runtime import report_event
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.library.pruning import Pruned
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import prune_event, select_containers
from pyswarm.proto.errors import SwarmError


async def remove_containers(settings: Settings, filters: Filters) -> Pruned:
    removed: list[str] = []
    failures: list[SwarmError] = []
    async with connect_containers(settings) as client:
        selected = select_containers(*await client.snapshot(filters), filters, now=SYSTEM_CLOCK.now())
        stopped_ids = [view.container.id for view in selected]
        sizes = await client.written_bytes() if stopped_ids else {}

        for container_id in stopped_ids:
            try:
                await client.remove(container_id, force=False)
            except SwarmError as error:
                failures.append(error)
            else:
                removed.append(container_id)

    freed = sum(sizes.get(container_id, 0) for container_id in removed)
    await report_event(settings, prune_event("container", freed))
    return Pruned(removed, freed, failures)
