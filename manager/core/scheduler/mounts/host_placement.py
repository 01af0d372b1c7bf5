"""Book a task on the node that has its host paths, or a project's host folders (pure except for the `NodeTable`).

folder_placement.py decides which nodes a task with host folders may try.
"""

from collections.abc import Iterable

from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.scheduler.filters import refusal
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.mounts.data_nodes import (
    STILL_STOPPING,
    data_node_refusal,
    node_rank,
    place_with_data,
)
from pyswarm.manager.core.scheduler.mounts.destination import Destination, VolumeNode
from pyswarm.manager.core.scheduler.mounts.folder_placement import TRIES_MAX, FolderGroup
from pyswarm.manager.core.tasks.node_reboots import is_awaited
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import Availability, NodeState


def place_with_host_data(task: Task, node_id: str, group: PlacementGroup) -> PlacementResult | None:
    """Book the task on the node that has its host paths. Return None if that node does not take it."""
    snapshot, revision, table, now = group.snapshot, group.revision, group.table, group.now
    volume_node = _named_node(snapshot, node_id)
    info = table.infos.get(volume_node.node_id)
    destination = Destination((volume_node,), is_required=False)
    if info is not None and is_awaited(snapshot, info.node.id):
        placed = place_with_data(task, destination, group)
        return placed or (task, "", ReasonCode.DATA_NODE.of(node=volume_node.name, data="its host paths and reboots"))
    # Avoid a node that fails to start the task, for example because the path no longer exists there. Crashes do not
    # count, because the task would crash on other nodes too.
    if info is None or (info.has_failed_start(revision.id, now) and info.is_failing(revision.id, now)):
        return None
    if info.node.status.state is NodeState.UNKNOWN and info.node.spec.availability is Availability.ACTIVE:
        return task, "", ReasonCode.DATA_NODE.of(node=volume_node.name, data="its host paths and has yet to reconnect")
    return place_with_data(task, destination, group)


def place_with_folders(task: Task, folder_group: FolderGroup, group: PlacementGroup) -> PlacementResult | None:
    """Book the task on a node that has, or may have, its host folders; or return why it waits; or else None."""
    snapshot, revision, infos = group.snapshot, group.revision, group.table.infos
    if (route := folder_group.route(task.slot)) is None:
        is_free = folder_group.first_node_ids.issuperset(infos) and not folder_group.new_paths
        return None if is_free else _book_best(task, folder_group.first_node_ids, group)
    home, tried = route.home, folder_group.tried_nodes(task)
    home_node = _named_node(snapshot, home.node_id, home.node_name)
    is_preferred = home.node_id not in tried and not route.is_required and (route.is_preferred or tried)
    if is_preferred and (placed := place_with_host_data(task, home.node_id, group)):
        return placed
    if not route.is_required and len(tried) < TRIES_MAX:
        checking = infos.keys() & folder_group.checking_node_ids
        candidates = (checking if home.node_id in checking else infos.keys()) - tried.keys()
        partners = set(folder_group.node_ids()) - {home.node_id} if route.is_preferred else set()
        if len(candidates) == len(infos) and not partners:
            return None
        if placed := _book_best(task, candidates & partners, group) or _book_best(task, candidates, group):
            return placed
    obstacle = f"lacks {tried[home.node_id]}" if home.node_id in tried else data_node_refusal(task, home_node, group)
    if not obstacle:
        return group.book(task, infos[home.node_id])
    advice = f"`pyswarm why {revision.service_name}` lists the ways to continue, safest first"
    data = f"host folder {home.path} and {obstacle}" + f"; {advice}" * (obstacle != STILL_STOPPING)
    return task, "", ReasonCode.DATA_NODE.of(node=home_node.name or home.node_id, data=data)


def _book_best(task: Task, node_ids: Iterable[str], group: PlacementGroup) -> PlacementResult | None:
    candidates = filter(None, map(group.table.infos.get, node_ids))
    infos = [info for info in candidates if not refusal(info, group.revision, group.affinity_filter)]
    if not infos:
        return None
    return group.book(task, min(infos, key=lambda info: node_rank(task, info, group)))


def _named_node(snapshot: Snapshot, node_id: str, known_name: str = "") -> VolumeNode:
    node = snapshot.node(node_id)
    return VolumeNode(node_id, known_name if node is None else node_name(node))
