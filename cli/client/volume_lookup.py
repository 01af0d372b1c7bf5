"""List, inspect and remove the volumes that a command can reach: this node's, and through a manager the cluster's.

As in Docker, a volume of this node hides a cluster volume of the same name. The managers' client is imported only when
it is needed.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pyswarm.cli.client.local_socket import is_served
from pyswarm.cli.client.runtime import connect_runtime
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.table import Row
from pyswarm.cli.view.volumes.local_volumes import volume_json, volume_rows
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.proto.errors import NotFound


async def list_volume_rows(settings: Settings, filters: Filters) -> tuple[list[Row], list[str]]:
    """Return the rows of `volume ls`, and warnings."""
    rows: list[Row] = []
    if not settings.is_remote:
        async with connect_runtime(settings) as runtime:
            rows = volume_rows(await runtime.volumes(filters))
        if not is_served(settings.paths.manager_socket):
            return rows, []
    from pyswarm.cli.client.volumes import connect_volumes
    from pyswarm.cli.view.volumes.cluster_volumes import short_row

    async with connect_volumes(settings) as client:
        if settings.is_remote:
            volumes = [info for report in await client.reports() if (info := report.cluster_info)]
            warnings = ["only cluster volumes are listed remotely; --nodes adds the nodes' own"]
        else:
            volumes, warnings = await client.cluster.list_or_warn()
    rows += [short_row(info) for info in volumes if info.matches(filters)]
    return sorted(rows, key=lambda row: row["Name"]), warnings


class VolumeLookup:
    """Looks a volume up on this node first, then in the cluster. Methods raise NotFound if neither has it."""

    def __init__(self, settings: Settings, *, only_cluster: bool = False) -> None:
        self._settings = settings
        self._only_cluster = only_cluster or settings.is_remote
        self._local: dict[str, Mapping[str, Any]] | None = {} if self._only_cluster else None

    async def inspect(self, name: str) -> Mapping[str, Any]:
        if self._local is None:
            async with connect_runtime(self._settings) as runtime:
                self._local = {volume.name: volume_json(volume) for volume in await runtime.volumes()}
        if name in self._local:
            return self._local[name]
        if self._should_query_managers():
            from pyswarm.cli.client.volumes import connect_volumes
            from pyswarm.common.docker_api.cluster_volume_json import cluster_volume_json

            async with connect_volumes(self._settings) as client:
                if info := await client.cluster.find(name):
                    return cluster_volume_json(info)
        raise self._not_found(name)

    async def remove(self, name: str, *, has_warned: bool) -> str:
        """Remove a volume and return "". If a cluster volume has data and `has_warned` is false, return a warning for
        the user instead of removing it.
        """
        if not self._only_cluster:
            with suppress(NotFound):
                async with connect_runtime(self._settings) as runtime:
                    await runtime.remove_volume(name)
                return ""
        if self._should_query_managers():
            from pyswarm.cli.client.volumes import connect_volumes
            from pyswarm.cli.view.volumes.removal import removal_notice

            async with connect_volumes(self._settings) as client:
                if info := await client.cluster.find(name):
                    if not has_warned and (notice := removal_notice(info, now=SYSTEM_CLOCK.now())):
                        return notice
                    await client.cluster.remove(info.volume.name)
                    return ""
        raise self._not_found(name)

    def _should_query_managers(self) -> bool:
        return self._only_cluster or is_served(self._settings.paths.manager_socket)

    def _not_found(self, name: str) -> NotFound:
        if self._only_cluster:
            return no_such_cluster_volume(name)
        return NotFound(f"no such volume: {name}", remedy="Run `pyswarm volume ls` to list this node's volumes.")


def no_such_cluster_volume(name: str) -> NotFound:
    return NotFound(
        f"no such cluster volume: {name}", remedy="`pyswarm volume ls --nodes` lists all volumes, with driver and node."
    )
