"""The binpack strategy: place each task on the fullest node that still has capacity (pure).

Fullness is measured in reservations (node_table.py), so services that reserve nothing all go to one node. The fullest
nodes come from a heap shared by all services with the same constraints and reservations, so a decision is logarithmic
in the number of nodes.
"""

import heapq
from collections.abc import Sequence

from pyswarm.manager.core.scheduler.affinity import RevisionAffinityFilter
from pyswarm.manager.core.scheduler.filters import has_capacity, missing_resources, passes_fixed_filters
from pyswarm.manager.core.scheduler.least_loaded import PlacementResult
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.scheduler.node_table import BinpackEntry, NodeTable
from pyswarm.manager.core.scheduler.refusals import Refusals
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.resources import NO_RESOURCES
from pyswarm.proto.model.spec import reservations_of


def place_packed(
    tasks: Sequence[Task],
    revision: Revision,
    table: NodeTable,
    now: float,
    refusals: Refusals,
    affinity_filter: RevisionAffinityFilter | None,
) -> list[PlacementResult]:
    """Return the placement of each task, and book each decision in the table."""
    placement, reserved = revision.task_template.placement, reservations_of(revision.task_template)
    heap = table.packed(
        (placement.constraints, placement.platforms, table.requirements_of(revision), reserved),
        lambda info: passes_fixed_filters(info, revision),
    )
    failing = set(table.failing_nodes(revision.id, now))
    skipped: list[BinpackEntry] = []
    placed: list[PlacementResult] = []
    for number, task in enumerate(tasks):
        info = _fullest(heap, failing, skipped, revision, table, affinity_filter)
        if info is None:
            reason = refusals.record_refusal(revision, affinity_filter)
            placed += [(rest, "", reason) for rest in tasks[number:]]
            break
        table.book(task, info, revision)
        if affinity_filter is not None:
            affinity_filter.record_placement(info)
        placed.append((task, info.node.id, ""))
    for entry in skipped:
        heapq.heappush(heap, entry)
    return placed


def _fullest(
    heap: list[BinpackEntry],
    failing: set[str],
    skipped: list[BinpackEntry],
    revision: Revision,
    table: NodeTable,
    affinity_filter: RevisionAffinityFilter | None,
) -> NodeInfo | None:
    """Return the fullest node with capacity, or None. Entries without capacity are added to `skipped`.

    Entries that lack the resources are dropped instead: the heap is for these reservations, and nodes only fill up.
    """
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
