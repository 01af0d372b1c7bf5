"""The binpack strategy: place each task on the fullest node that still has capacity (pure).

Fullness is measured in reservations (node_table.py), so services that reserve nothing all go to one node. The fullest
nodes come from a heap shared by all services with the same constraints and reservations, so a decision is logarithmic
in the number of nodes.
"""

import heapq
from collections.abc import Sequence

from pyswarm.manager.core.scheduler.filters import has_capacity, missing_resources, passes_fixed_filters
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.scheduler.node_table import BinpackEntry
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.resources import NO_RESOURCES
from pyswarm.proto.model.spec import reservations_of


def place_packed(tasks: Sequence[Task], group: PlacementGroup) -> list[PlacementResult]:
    """Place and book the tasks in order, until one fits nowhere."""
    revision, table = group.revision, group.table
    placement, reserved = revision.task_template.placement, reservations_of(revision.task_template)
    heap = table.packed(
        (placement.constraints, placement.platforms, table.requirements_of(revision), reserved),
        lambda info: passes_fixed_filters(info, revision),
    )
    failing = set(table.failing_nodes(revision.id, group.now))
    skipped: list[BinpackEntry] = []
    placed: list[PlacementResult] = []
    for task in tasks:
        if (info := _fullest(heap, failing, skipped, group)) is None:
            break
        placed.append(group.book(task, info))
    for entry in skipped:
        heapq.heappush(heap, entry)
    return placed


def _fullest(
    heap: list[BinpackEntry], failing: set[str], skipped: list[BinpackEntry], group: PlacementGroup
) -> NodeInfo | None:
    """Return the fullest node with capacity, or None. Entries without capacity are added to `skipped`.

    Entries that lack the resources are dropped instead: the heap is for these reservations, and nodes only fill up.
    """
    revision, table, affinity_filter = group.revision, group.table, group.affinity_filter
    reserved = reservations_of(revision.task_template)
    while heap:
        entry = heap[0]
        if table.is_current(entry):
            info = table.infos[entry[2]]
            if info.node.id not in failing and has_capacity(info, revision, affinity_filter):
                return info
            if reserved == NO_RESOURCES or not missing_resources(info, reserved):
                skipped.append(entry)
        heapq.heappop(heap)
    # Only nodes where this version fails are left, if any.
    remaining = [table.infos[id] for id in failing if passes_fixed_filters(table.infos[id], revision)]
    fitting = [info for info in remaining if has_capacity(info, revision, affinity_filter)]
    return min(fitting, key=lambda info: (-info.fullness, info.node.id), default=None)
