"""Spread preferences: place a group of tasks evenly over the values of node labels first, then over nodes (pure).

Each task goes to the branch of label values with the fewest tasks of its service, outermost label first. Ties go to the
least loaded branch, and within it to the best node. Nodes without the label form their own branch, and a branch without
capacity is skipped (SwarmKit nodeset.go).
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Sequence

from pyswarm.manager.core.scheduler.anti_affinity import label_value
from pyswarm.manager.core.scheduler.filters import passes_fixed_filters
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.least_loaded import best_node, rank_distinct_nodes
from pyswarm.manager.core.scheduler.node_info import NodeInfo, Rank
from pyswarm.manager.core.scheduler.ranking import Path, Ranking
from pyswarm.proto.model.objects import Task


class SpreadPlacer:
    """Places the tasks of one revision, one after the other."""

    def __init__(self, group: PlacementGroup) -> None:
        self._group = group
        revision, table, now = group.revision, group.table, group.now
        placement = revision.task_template.placement
        self._preferences = placement.preferences
        self._branches = table.branches(
            (placement.constraints, placement.platforms, table.requirements_of(revision), placement.preferences),
            lambda info: passes_fixed_filters(info, revision),
            self._branch_of,
        )
        self._load: Counter[Path] = Counter()
        for id in table.nodes_of_service.get(revision.service_id, ()):
            self._add_load(self._branch_of(table.infos[id]), table.infos[id].active_of_service(revision.service_id))
        for id in table.failing_nodes(revision.id, now):
            self._add_load(self._branch_of(table.infos[id]), table.infos[id].has_failed_start(revision.id, now))
        self._distinct = table.distinct_nodes(revision, now)
        self._ranks: defaultdict[Path, list[Rank]] = defaultdict(list)
        for rank in rank_distinct_nodes(self._distinct, revision, table, now):
            heapq.heappush(self._ranks[self._branches.branch_of[rank[3]]], rank)
        self._skipped: defaultdict[Path, list[int]] = defaultdict(list)
        self._ranking = Ranking(self._branches.pools, self._load_of)
        self._failing: list[Path] | None = []
        """Branches skipped because only failing nodes have capacity there; None once they are all that is left."""

    def place(self, task: Task) -> str:
        """Return the task's node, "" when there is none, and book the decision."""
        while (branch := self._next_branch()) is not None:
            pool = self._branches.pools[branch]
            info = best_node(pool, self._ranks[branch], self._distinct, self._skipped[branch], self._group)
            if info is None:
                self._ranking.remove(branch)
                continue
            if self._failing is not None and info.is_failing(self._group.revision.id, self._group.now):
                self._add_candidate(info, branch)
                self._failing.append(branch)
                self._ranking.remove(branch)
                continue
            self._group.book(task, info)
            self._add_load(branch, 1)
            self._add_candidate(info, branch)
            return info.node.id
        return ""

    def changed(self, info: NodeInfo, tasks: int) -> None:
        """Record that a node's number of this revision's tasks has changed by `tasks`, other than through `place`."""
        branch = self._branch_of(info)
        self._add_load(branch, tasks)
        if info.node.id in self._branches.branch_of:
            self._add_candidate(info, branch)
            self._ranking.add(branch)

    def end(self) -> None:
        """Return the nodes that had no capacity for this revision to the shared pools."""
        for branch, indexes in self._skipped.items():
            self._branches.pools[branch].put_back(indexes)

    def _next_branch(self) -> Path | None:
        branch = self._ranking.best()
        if branch is None and self._failing:
            for failing_branch in self._failing:
                self._ranking.add(failing_branch)
            self._failing = None
            return self._ranking.best()
        return branch

    def _add_candidate(self, info: NodeInfo, branch: Path) -> None:
        self._distinct.add(info.node.id)
        revision = self._group.revision
        heapq.heappush(self._ranks[branch], info.rank(revision.service_id, revision.id, self._group.now))

    def _branch_of(self, info: NodeInfo) -> Path:
        return tuple([label_value(info.node, key) for key in self._preferences])

    def _load_of(self, path: Path) -> object:
        if path not in self._branches.pools:
            return self._load[path]
        emptiest = self._branches.pools[path].emptiest()
        if emptiest is None:
            # The service already runs on every node of this branch, so use the load of the best one.
            ranks = self._ranks[path]
            return self._load[path], ranks[0][2] if ranks else 0
        return self._load[path], emptiest.active_total

    def _add_load(self, branch: Path, tasks: int) -> None:
        for depth in range(1, len(branch) + 1):
            self._load[branch[:depth]] += tasks


def place_spread(tasks: Sequence[Task], group: PlacementGroup) -> list[PlacementResult]:
    """Place and book the tasks in order, until one fits nowhere."""
    placer = SpreadPlacer(group)
    placed: list[PlacementResult] = []
    for task in tasks:
        if not (node_id := placer.place(task)):
            break
        placed.append((task, node_id, ""))
    placer.end()
    return placed
