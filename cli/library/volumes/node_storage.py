"""Ask many nodes for their volumes and their disk usage. Nodes that use Docker Engine never answer, and are skipped."""

from collections.abc import Sequence
from typing import NamedTuple

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.storage.backup_overview import read_backup_overview
from pyswarm.cli.client.storage.node_storage import query_nodes
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.human import natural_key
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1 import node_storage_pb2 as pb


class NodeResults(NamedTuple):
    """Both lists are sorted by node name."""

    reports: list[tuple[Node, pb.NodeStorageReport]]
    failures: list[tuple[Node, SwarmError]]


async def query_storage(settings: Settings, filters: Filters, **wanted: bool) -> NodeResults:
    """Ask the nodes of the filter `node`, or else all. `wanted` are the options of `query_nodes`."""
    async with connect(settings) as client:
        nodes = await select_nodes(client, filters)
        reports, failures = await query_nodes(client.channel, list(nodes), **wanted)
    return NodeResults(
        [(node, reports[id]) for id, node in nodes.items() if id in reports],
        [(node, failures[id]) for id, node in nodes.items() if id in failures],
    )


async def select_nodes(client: ControlClient, filters: Filters) -> dict[str, Node]:
    """Return the nodes of the filter `node`, or else all that have pyswarm's runtime, by id and sorted by name."""
    selected = [await client.node(name) for name in filters.values("node")] or _native_nodes(await client.nodes())
    return {node.id: node for node in sorted(selected, key=lambda node: natural_key(node_name(node)))}


async def managed_volumes(settings: Settings) -> tuple[Sequence[VolumeReport], dict[str, str]]:
    """Return the managers' records, and the names of all nodes if there are any records."""
    async with connect(settings) as client:
        reports = (await read_backup_overview(client, with_targets=False)).volumes
        return reports, {node.id: node_name(node) for node in (await client.nodes() if reports else ())}


def _native_nodes(nodes: Sequence[Node]) -> list[Node]:
    if skipped := sorted((node_name(node) for node in nodes if node.description.runtime), key=natural_key):
        notices.warn(f"nodes that use Docker Engine are not listed: {', '.join(skipped)}. Use `docker` on them.")
    return [node for node in nodes if not node.description.runtime]
