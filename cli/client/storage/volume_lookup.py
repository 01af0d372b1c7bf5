"""List, inspect and remove the volumes that a command can reach: this node's, and through a manager the cluster's.

As in Docker, a volume of this node hides a cluster volume of the same name. The managers' client is imported only when
it is needed.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pyswarm.cli.client.local.local_only import reaches_node
from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.local.runtime import connect_runtime
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.table import Row
from pyswarm.cli.view.volumes.local_volumes import volume_rows
from pyswarm.common.docker_api.filters import Filters
from pyswarm.proto.errors import NotFound

if TYPE_CHECKING:
    from pyswarm.cli.client.storage.cluster_volume_lookup import ClusterVolumeLookup


async def list_volume_rows(settings: Settings, filters: Filters) -> tuple[list[Row], list[str]]:
    """Return the rows of `volume ls`, and warnings."""
    rows: list[Row] = []
    if reaches_node(settings):
        async with connect_runtime(settings) as runtime:
            rows = volume_rows(await runtime.volumes(filters))
    if (cluster := _cluster_lookup(settings)) is None:
        return rows, []
    cluster_rows, warnings = await cluster.rows(filters)
    return sorted((*rows, *cluster_rows), key=lambda row: row["Name"]), warnings


class VolumeLookup:
    """Looks a volume up on this node first, then in the cluster. Methods raise NotFound if neither has it."""

    def __init__(self, settings: Settings, *, only_cluster: bool = False) -> None:
        self._settings = settings
        self._only_cluster = only_cluster or not reaches_node(settings)
        self._local: dict[str, Mapping[str, Any]] | None = {} if self._only_cluster else None

    async def inspect(self, name: str) -> Mapping[str, Any]:
        from pyswarm.common.docker_api.volume_json import volume_json

        if self._local is None:
            async with connect_runtime(self._settings) as runtime:
                self._local = {each.name: volume_json(each, for_cli=True) for each in await runtime.volume_details()}
        if name in self._local:
            return self._local[name]
        cluster = _cluster_lookup(self._settings, is_required=self._only_cluster)
        if cluster and (volume := await cluster.inspect(name)) is not None:
            return volume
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
        cluster = _cluster_lookup(self._settings, is_required=self._only_cluster)
        if cluster and (notice := await cluster.remove(name, has_warned=has_warned)) is not None:
            return notice
        raise self._not_found(name)

    def _not_found(self, name: str) -> NotFound:
        if self._only_cluster:
            return no_such_cluster_volume(name)
        return NotFound(
            f"no such volume: {name}",
            remedy="This command reaches only this node's `local` volumes. On a manager, "
            "`pyswarm volume ls --nodes` shows which node has each, and `pyswarm volume rm --node NODE` removes one.",
        )


def no_such_cluster_volume(name: str) -> NotFound:
    return NotFound(
        f"no such cluster volume: {name}",
        remedy="`pyswarm volume ls --nodes` lists all volumes, with driver and node. "
        "`pyswarm volume rm --node NODE` removes a `local` one.",
    )


def _cluster_lookup(settings: Settings, *, is_required: bool = False) -> "ClusterVolumeLookup | None":
    if not (is_required or settings.is_remote or is_served(settings.paths.manager_socket)):
        return None
    from pyswarm.cli.client.storage.cluster_volume_lookup import ClusterVolumeLookup

    return ClusterVolumeLookup(settings)
