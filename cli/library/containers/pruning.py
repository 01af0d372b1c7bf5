"""Remove this node's stopped containers."""

import click

from pyswarm.cli.client.local.runtime import report_event
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.commands.shared import collect_failures
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import prune_event, select_containers
from pyswarm.proto.errors import SwarmError


async def remove_containers(settings: Settings, filters: Filters) -> tuple[int, list[SwarmError]]:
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
