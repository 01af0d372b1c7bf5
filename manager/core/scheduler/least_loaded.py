"""The default strategy: place each task on the least loaded node that accepts it (pure except for the `NodeTable`).

For a given service, most nodes differ only in their load. These are kept in a heap (a `Pool`) that all services with
the same constraints share. The few nodes where the service already runs or has failed are called distinct nodes; they
are ranked separately and used when the heap has no suitable node. A service that runs on many nodes gets its own heap,
and a service that is constrained to a few nodes needs no heap. A decision takes logarithmic time in the number of
nodes, however many services there are.

The tasks of a service's member group count like its own, so members are spread wherever there is room.
"""

import heapq
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.constraint import parse_constraint
from pyswarm.manager.core.scheduler.affinity import RevisionAffinityFilter
from pyswarm.manager.core.scheduler.filters import has_capacity, passes_fixed_filters
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.node_info import NodeInfo, Rank
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.scheduler.pool import Pool
from pyswarm.manager.core.tasks.member_groups import member_group_of
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.spec import Placement

OWN_POOL_NODES_MIN: Final = 500
"""A service that runs on this many nodes gets its own pool: checking all of them took milliseconds in each round."""

LINEAR_SCAN_NODES_MAX: Final = 50
"""Up to this many candidate nodes are checked one by one."""

SHARED_POOL_TASKS_MAX: Final = 50
"""Up to this many tasks, a pool of the matching nodes is not worth building if most nodes match."""

_DEFAULT_PLACEMENT: Final = Placement()
_NO_MEMBERS: Final[Mapping[str, int]] = MappingProxyType({})


def place_fast_path(task: Task, revision: Revision, table: NodeTable) -> str:
    """Book the first task of a service without placement requirements on the least loaded node; return that node's id.

    Returns "" if the task needs the general path. That path would choose the same node, but takes about 10% longer with
    thousands of single-task services.
    """
    template = revision.task_template
    platforms = template.placement.platforms
    if (
        task.node_id
        or (replace(template.placement, platforms=()) if platforms else template.placement) != _DEFAULT_PLACEMENT
        or template.networks
        or template.companions
        or template.container_spec.mounts
        or template.resources.reservations.generic
        or table.anti_affinities
        or table.rooms.slots
        or not table.ranks_by_load_only(revision)
    ):
        return ""
    key = ((), platforms, table.requirements_of(revision))
    pool = table.cached_pool(key) or _pool(1, revision, table, None, "")[0]
    info = pool.emptiest()
    if info is None or not has_capacity(info, revision, None):
        return ""
    table.book(task, info, revision)
    pool.increment_emptiest()
    return info.node.id


def place_least_loaded(
    tasks: Sequence[Task], group: PlacementGroup, own_pool_nodes: int | None
) -> list[PlacementResult]:
    """Place and book the tasks in order, until one fits nowhere."""
    revision, table, now, affinity_filter = group.revision, group.table, group.now, group.affinity_filter
    service_id = revision.service_id
    candidates = _candidate_nodes(revision, table, affinity_filter)
    use_scan = candidates is not None and len(candidates) <= LINEAR_SCAN_NODES_MAX
    node_count = len(table.nodes_of_service.get(service_id, ()))
    is_large = not use_scan and node_count >= (OWN_POOL_NODES_MIN if own_pool_nodes is None else own_pool_nodes)
    pool, unchecked = (
        (None, ()) if use_scan else _pool(len(tasks), revision, table, candidates, service_id if is_large else "")
    )
    members = other_members_by_node(group.snapshot, service_id, table)
    if candidates is not None and use_scan:
        distinct_ids = set(candidates)
    else:
        distinct_ids = set(table.failing_nodes(revision.id, now)) if is_large else table.distinct_nodes(revision, now)
        distinct_ids.update(members)
    ranks = rank_distinct_nodes(distinct_ids, revision, table, now, members) if distinct_ids else []
    skipped: list[int] = []
    placed: list[PlacementResult] = []
    for number, task in enumerate(tasks):
        info = best_node(pool, ranks, distinct_ids, skipped, group, unchecked, members)
        if info is None:
            break
        placed.append(group.book(task, info))
        if number + 1 < len(tasks) and (not is_large or info.node.id in distinct_ids):
            distinct_ids.add(info.node.id)
            heapq.heappush(ranks, info.rank(service_id, revision.id, now, members.get(info.node.id, 0)))
            if (
                number == 0
                and pool is not None
                and affinity_filter is not None
                and affinity_filter.candidate_nodes() == {info.node.id}
            ):
                # The remaining tasks must go to the same node or nowhere.
                pool.put_back(skipped)
                pool = None
    if pool is not None and skipped:
        pool.put_back(skipped)
    return placed


def rank_distinct_nodes(
    distinct_ids: Iterable[str],
    revision: Revision,
    table: NodeTable,
    now: float,
    members: Mapping[str, int] = _NO_MEMBERS,
) -> list[Rank]:
    """Return a heap of the ranks of the distinct nodes, where the service already runs or has failed."""
    infos = (info for id in distinct_ids if (info := table.infos.get(id)) is not None)
    ranks = [
        i.rank(revision.service_id, revision.id, now, members.get(i.node.id, 0))
        for i in infos
        if passes_fixed_filters(i, revision)
    ]
    heapq.heapify(ranks)
    return ranks


def best_node(
    pool: Pool | None,
    ranks: list[Rank],
    distinct_ids: Collection[str],
    skipped: list[int],
    group: PlacementGroup,
    unchecked: tuple[str, ...] = (),
    members: Mapping[str, int] = _NO_MEMBERS,
) -> NodeInfo | None:
    """Return the best node with capacity, or None. Nodes of the pool that cannot take the task are added to `skipped`.

    `unchecked` holds the constraints that the pool has not applied, so they are checked here.
    """
    revision, affinity_filter = group.revision, group.affinity_filter
    while pool is not None and (emptiest := pool.emptiest()) is not None:
        if (
            emptiest.node.id not in distinct_ids
            and has_capacity(emptiest, revision, affinity_filter)
            and (not unchecked or satisfies(emptiest.node, unchecked))
        ):
            return emptiest
        skipped.append(pool.skip())
    while ranks:
        rank = heapq.heappop(ranks)
        info = group.table.infos[rank[3]]
        current_rank = info.rank(revision.service_id, revision.id, group.now, members.get(info.node.id, 0))
        if current_rank != rank:
            heapq.heappush(ranks, current_rank)
        elif has_capacity(info, revision, affinity_filter):
            return info
    return None


def other_members_by_node(snapshot: Snapshot, service_id: str, table: NodeTable) -> Mapping[str, int]:
    """Return how many active tasks the other services of the member group have on each node."""
    service = snapshot.service(service_id)
    if service is None or not (members := member_group_of(snapshot, service)):
        return _NO_MEMBERS

    counts: Counter[str] = Counter()
    for other in members:
        if other.id != service.id:
            for node_id in table.nodes_of_service.get(other.id, ()):
                counts[node_id] += table.infos[node_id].active_of_service(other.id)
    return counts


def _candidate_nodes(
    revision: Revision, table: NodeTable, affinity_filter: RevisionAffinityFilter | None
) -> Collection[str] | None:
    """Return the ids of the nodes that constraints or affinities select, None if they do not narrow them down."""
    constraints = revision.task_template.placement.constraints
    candidates = table.index.candidates(constraints) if constraints else None
    nearby = affinity_filter.candidate_nodes() if affinity_filter is not None else None
    return candidates if nearby is None or (candidates is not None and len(candidates) <= len(nearby)) else nearby


def _pool(
    task_count: int, revision: Revision, table: NodeTable, candidates: Collection[str] | None, service_id: str
) -> tuple[Pool, tuple[str, ...]]:
    """Return the pool of nodes to choose from, and the constraints that must still be checked."""
    placement = revision.task_template.placement
    key = (placement.constraints, placement.platforms, table.requirements_of(revision))
    if (
        placement.constraints
        and task_count <= SHARED_POOL_TASKS_MAX
        and not service_id
        and table.cached_pool(key) is None
        and (unchecked := tuple([text for text in placement.constraints if not parse_constraint(text).is_equal]))
        and table.index.excluded(unchecked) * 2 <= len(table.infos)
        # Which conditions are tolerated depends on all constraints.
        and not (table.impaired and table.tolerated(revision))
    ):
        pooled = tuple([text for text in placement.constraints if text not in unchecked])
        placement = replace(placement, constraints=pooled)
        revision = replace(revision, task_template=replace(revision.task_template, placement=placement))
        return table.pool(
            (pooled, *key[1:]), lambda info: passes_fixed_filters(info, revision), among=candidates
        ), unchecked
    return table.pool(key, lambda info: passes_fixed_filters(info, revision), service_id, among=candidates), ()
