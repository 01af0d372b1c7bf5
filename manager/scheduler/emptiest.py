"""The default strategy: place each task on the least loaded node that accepts it (pure but for the `NodeTable`).

To a service, all nodes differ only in their load, except the few where it already runs or has failed. So the best node
is the least loaded of the others, kept in a heap that all services with the same constraints share, or else the best of
those few. A service that runs on many nodes gets its own heap, and one that is constrained to a few nodes needs none. A
decision is logarithmic in the number of nodes, however many services there are.
"""

import heapq
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.scheduler.company import Company
from pyswarm.manager.scheduler.filters import admits_by_nature, has_room
from pyswarm.manager.scheduler.node_info import NodeInfo, Rank
from pyswarm.manager.scheduler.nodes import NodeTable
from pyswarm.manager.scheduler.pool import Pool
from pyswarm.manager.scheduler.refusals import Refusals
from pyswarm.manager.tasks.placement import satisfies
from pyswarm.proto.codec.constraint import parse_constraint
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.spec import Placement

Placed = tuple[Task, str, str]
"""A task, the id of its node or "", and the reason if it has none."""

WIDE_NODES: Final = 500
"""A service that runs on this many nodes gets its own pool: checking all of them took milliseconds in each round."""

FEW_NODES: Final = 50
"""Up to this many candidate nodes are checked one by one."""

FEW_TASKS: Final = 50
"""For so few tasks it does not pay to build a pool of the nodes that meet their constraints, if most do."""

_NO_WISHES: Final = Placement()


def place_plainly(task: Task, revision: Revision, table: NodeTable, now: float) -> str:
    """Book the first task of a service without placement requirements on the least loaded node; return that node's id.

    "" leaves the task to the general path, which would choose the same node. With thousands of single-task services,
    that path takes about a tenth longer.
    """
    template = revision.task_template
    if (
        task.node_id
        or template.placement != _NO_WISHES
        or template.networks
        or template.container_spec.mounts
        or template.resources.reservations.generic
        or table.keepers_away
        or table.apart(revision, now)
    ):
        return ""
    info = _pool(1, revision, table, None, "")[0].emptiest()
    if info is None or not has_room(info, revision, None):
        return ""
    table.book(task, info, revision)
    return info.node.id


def place_emptiest(
    tasks: Sequence[Task],
    revision: Revision,
    table: NodeTable,
    now: float,
    refusals: Refusals,
    company: Company | None,
    wide_nodes: int | None = None,
) -> list[Placed]:
    """Return what becomes of each task, and book each decision."""
    service_id = revision.service_id
    meant = _meant(revision, table, company)
    is_few = meant is not None and len(meant) <= FEW_NODES
    holding = len(table.nodes_of_service.get(service_id, ()))
    is_wide = not is_few and holding >= (WIDE_NODES if wide_nodes is None else wide_nodes)
    pool, unlike = (None, ()) if is_few else _pool(len(tasks), revision, table, meant, service_id if is_wide else "")
    if meant is not None and is_few:
        apart = set(meant)
    else:
        apart = set(table.failing_nodes(revision.id, now)) if is_wide else table.apart(revision, now)
    known = known_nodes(apart, revision, table, now) if apart else []
    aside: list[int] = []
    placed: list[Placed] = []
    for number, task in enumerate(tasks):
        info = best_node(pool, known, apart, aside, revision, table, now, company, unlike)
        if info is None:
            why_not = refusals.note(revision, company)
            placed += [(left, "", why_not) for left in tasks[number:]]
            break
        table.book(task, info, revision)
        if company is not None:
            company.took(info)
        placed.append((task, info.node.id, ""))
        if number + 1 < len(tasks) and (not is_wide or info.node.id in apart):
            apart.add(info.node.id)
            heapq.heappush(known, info.rank(service_id, revision.id, now))
            if number == 0 and pool is not None and company is not None and company.meant() == {info.node.id}:
                # The remaining tasks must go to the same node or nowhere.
                pool.put_back(aside)
                pool = None
    if pool is not None and aside:
        pool.put_back(aside)
    return placed


def known_nodes(apart: Iterable[str], revision: Revision, table: NodeTable, now: float) -> list[Rank]:
    """Return a heap, by rank, of the nodes that differ from all others for this service."""
    infos = (info for id in apart if (info := table.infos.get(id)) is not None)
    ranks = [i.rank(revision.service_id, revision.id, now) for i in infos if admits_by_nature(i, revision)]
    heapq.heapify(ranks)
    return ranks


def best_node(
    pool: Pool | None,
    known: list[Rank],
    apart: Collection[str],
    aside: list[int],
    revision: Revision,
    table: NodeTable,
    now: float,
    company: Company | None,
    unlike: tuple[str, ...] = (),
) -> NodeInfo | None:
    """Return the best node with capacity, or None. Nodes of the pool that cannot take the task are added to `skipped`.

    `unchecked` are constraints that the pool's nodes were not filtered by.
    """
    while pool is not None and (emptiest := pool.emptiest()) is not None:
        if (
            emptiest.node.id not in apart
            and has_room(emptiest, revision, company)
            and (not unlike or satisfies(emptiest.node, unlike))
        ):
            return emptiest
        aside.append(pool.set_aside())
    while known:
        rank = heapq.heappop(known)
        info = table.infos[rank[3]]
        fresh = info.rank(revision.service_id, revision.id, now)
        if fresh != rank:
            heapq.heappush(known, fresh)
        elif has_room(info, revision, company):
            return info
    return None


def _meant(revision: Revision, table: NodeTable, company: Company | None) -> Collection[str] | None:
    """Return the ids of the nodes that constraints or affinities select, None if they do not narrow them down."""
    constraints = revision.task_template.placement.constraints
    meant = table.facts.meant(constraints) if constraints else None
    near = company.meant() if company is not None else None
    return meant if near is None or (meant is not None and len(meant) <= len(near)) else near


def _pool(
    tasks: int, revision: Revision, table: NodeTable, meant: Collection[str] | None, service_id: str
) -> tuple[Pool, tuple[str, ...]]:
    """Return the pool of nodes to choose from, and the constraints that must still be checked."""
    placement = revision.task_template.placement
    key = (placement.constraints, placement.platforms, table.need_of(revision))
    if (
        placement.constraints
        and tasks <= FEW_TASKS
        and not service_id
        and not table.has_pool(key)
        and (unlike := tuple([text for text in placement.constraints if not parse_constraint(text).is_equal]))
        and table.facts.excluded(unlike) * 2 <= len(table.infos)
        # Which conditions are tolerated depends on all constraints.
        and not (table.impaired and table.tolerated(revision))
    ):
        alike = tuple([text for text in placement.constraints if text not in unlike])
        placement = replace(placement, constraints=alike)
        revision = replace(revision, task_template=replace(revision.task_template, placement=placement))
        return table.pool((alike, *key[1:]), lambda info: admits_by_nature(info, revision), among=meant), unlike
    return table.pool(key, lambda info: admits_by_nature(info, revision), service_id, among=meant), ()
