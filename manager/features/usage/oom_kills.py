"""Count each service's OOM kills from its tasks' own counts, which vanish when a task ends (pure)."""

from collections import Counter
from collections.abc import Collection

from pyswarm.common.usage_rows import unpack_columns
from pyswarm.manager.features.usage.summary import Steps, Summary
from pyswarm.manager.store.snapshot import Snapshot


class OomKillCounter:
    """`totals` is keyed by service id and starts from zero: kills in a node's first sample are not counted."""

    def __init__(self) -> None:
        self.totals: Counter[str] = Counter()
        self._by_task: dict[str, int] = {}
        self._sampled_node_ids: Collection[str] = ()

    def count(self, snapshot: Snapshot, summary: Summary) -> Steps[None]:
        for service_id, service in summary.services.items():
            for start, rows in service.chunks() if service.total.oom_kills else ():
                for index, kills in enumerate(map(int, unpack_columns(rows)["oom_kills"]), start):
                    task = service.sampled[index]
                    if (new_kills := kills - self._by_task.get(task.id, 0)) > 0:
                        self._by_task[task.id] = kills
                        self.totals[service_id] += new_kills * (task.node_id in self._sampled_node_ids)
                yield
        self._sampled_node_ids = {
            id for id, node in summary.nodes.items() if node.machine is not None or id in self._sampled_node_ids
        }
        for task_id in list(self._by_task):
            if snapshot.task(task_id) is None:
                del self._by_task[task_id]
            yield
        self.totals = Counter({id: kills for id, kills in self.totals.items() if snapshot.service(id) is not None})
