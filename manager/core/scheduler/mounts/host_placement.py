"""Book a task on the node that has its host folders (pure except for the `NodeTable`).

folder_placement.py decides which nodes a task with host folders may try.
"""

from collections.abc import Iterable, Mapping

from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.scheduler.filters import refusal
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.mounts.data_nodes import (
    STILL_STOPPING,
    data_node_refusal,
    node_rank,
    place_with_data,
    ways_to_continue,
)
from pyswarm.manager.core.scheduler.mounts.destination import Destination, VolumeNode
from pyswarm.manager.core.scheduler.mounts.folder_placement import TRIES_MAX, FolderGroup, FolderRoute
from pyswarm.manager.core.tasks.node_reboots import is_awaited
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import HostFolder, Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import Availability, NodeState


def place_with_folders(task: Task, folder_group: FolderGroup, group: PlacementGroup) -> PlacementResult | None:
    """Book the task on a node that has, or may have, its host folders; or return why it waits; or else None."""
    route = folder_group.route(task.slot)
    if route is None:
        return _place_first_of_group(task, folder_group, group)

    tried = folder_group.tried_nodes(task)
    if route.is_required:
        return _place_at_home(task, route.home, tried, group)

    # A task that another node has turned away goes back to the one that is known to have the folder.
    tries_home_first = route.home.node_id not in tried and (route.is_preferred or tried)
    if tries_home_first:
        placed = _try_home(task, route.home.node_id, group)
        if placed is not None:
            return placed

    if len(tried) < TRIES_MAX:
        candidates = _untried_nodes(route, tried, folder_group, group)
        # The nodes to which other members of the group have gone come first.
        partners = set(folder_group.node_ids()) - {route.home.node_id} if route.is_preferred else set()
        if len(candidates) == len(group.table.infos) and not partners:
            return None  # all nodes are equally good, so the service's strategy decides
        placed = _book_best(task, candidates & partners, group) or _book_best(task, candidates, group)
        if placed is not None:
            return placed

    return _place_at_home(task, route.home, tried, group)


def _place_first_of_group(task: Task, folder_group: FolderGroup, group: PlacementGroup) -> PlacementResult | None:
    """Book a task without a home on a node to which its group can follow. Return None if any node will do."""
    may_go_anywhere = not folder_group.has_new_folders and (
        folder_group.is_alone or folder_group.first_node_ids.issuperset(group.table.infos)
    )
    return None if may_go_anywhere else _book_best(task, folder_group.first_node_ids, group)


def _try_home(task: Task, node_id: str, group: PlacementGroup) -> PlacementResult | None:
    """Book the task on the node that has its host paths. Return None if that node does not take it."""
    volume_node = _named_node(group.snapshot, node_id)
    destination = Destination((volume_node,), is_required=False)
    info = group.table.infos.get(node_id)
    if info is None:
        return None

    if is_awaited(group.snapshot, node_id):
        placed = place_with_data(task, destination, group)
        return placed or (task, "", ReasonCode.DATA_NODE.of(node=volume_node.name, data="its host paths and reboots"))

    # Avoid a node that fails to start the task, for example because the path no longer exists there. Crashes do not
    # count, because the task would crash on other nodes too.
    if info.has_failed_start(group.revision.id, group.now) and info.is_failing(group.revision.id, group.now):
        return None

    if info.node.status.state is NodeState.UNKNOWN and info.node.spec.availability is Availability.ACTIVE:
        return task, "", ReasonCode.DATA_NODE.of(node=volume_node.name, data="its host paths and has yet to reconnect")
    return place_with_data(task, destination, group)


def _untried_nodes(
    route: FolderRoute, tried: Mapping[str, str], folder_group: FolderGroup, group: PlacementGroup
) -> set[str]:
    """Return the nodes left to try. If the home node's agent checks folders, then theirs must too."""
    node_ids = group.table.infos.keys()
    checking_ids = node_ids & folder_group.checking_node_ids
    if route.home.node_id in checking_ids:
        return checking_ids - tried.keys()
    return node_ids - tried.keys()


def _place_at_home(task: Task, home: HostFolder, tried: Mapping[str, str], group: PlacementGroup) -> PlacementResult:
    """Book the task on the node of its folder, or return why it waits for that node."""
    home_node = _named_node(group.snapshot, home.node_id, home.node_name)
    obstacle = f"lacks {tried[home.node_id]}" if home.node_id in tried else data_node_refusal(task, home_node, group)
    if not obstacle:
        return group.book(task, group.table.infos[home.node_id])

    data = f"host folder {home.path} and {obstacle}"
    if obstacle != STILL_STOPPING:
        data += f"; {ways_to_continue(group.revision)}"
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
