"""Read from a simulated loss of nodes how each service fares, why, and what to do (pure).

node_loss.py runs the simulation. contention.py finds the results that depend on the order of scheduling.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.manager.api.explain.contention import Contention
from pyswarm.manager.api.explain.loss_scenario import LossScenario
from pyswarm.manager.api.explain.verdicts import NodeGroup, remedies, verdicts_on
from pyswarm.manager.core.orchestrator.updates.pending_revision import differs_only_in_placement
from pyswarm.manager.core.scheduler.affinity import affinity_filter_for
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.tasks.conditions import worst_condition
from pyswarm.manager.core.tasks.names import name_of_node, node_reference
from pyswarm.manager.core.tasks.placement import is_lost, reason_to_leave
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.core.tasks.run_guard import awaited_node
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.node_loss import Outcome, ServiceImpact
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.spec import uses_host_network
from pyswarm.proto.model.states import NodeState, RestartCondition, TaskState

REMEDIES_MAX: Final = 3
VERDICTS_MAX: Final = 3_000
"""A specific remedy needs a verdict on every node. After this many verdicts, services get the general remedy."""

_ADD_NODE: Final = "Add a node that can run it."
_ASK_AGAIN: Final = "Ask again when its update or move has finished."
CONTENTION: Final = "it competes with other services for the remaining nodes, and their order is not determined"


class _ServiceTasks(NamedTuple):
    """A service's tasks before the loss, and at the end of the simulation."""

    running_before: dict[str, Task]
    running_at_end: list[Task]
    started: list[Task]
    """Those of `running_at_end` that did not run before."""
    pending: Task | None
    """The first task that still has no node at the end."""


class ImpactAssessor:
    """Compares three states: `before` the loss, the `start` with only the nodes changed, and the simulation's `end`."""

    def __init__(self, scenario: LossScenario, start: Snapshot, service_ids: set[str], table: NodeTable | None) -> None:
        """`table` is the scheduler's after the simulation, or None if there is no quorum to run one."""
        self._before = scenario.before
        self._start = start
        self._end = scenario.after
        self._now = scenario.now
        self._lost_ids = scenario.node_ids
        self._table = table
        self._verdicts = 0

        def needed_node(task: Task) -> bool:
            at_start = start.task(task.id)
            return at_start is None or is_unassigned(at_start)

        live = (task for id in sorted(service_ids) for task in self._end.tasks_of_service(id) if task.is_live)
        self._contention = Contention(start=start, end=self._end, tasks=list(filter(needed_node, live)))

    def impact(self, service: Service) -> ServiceImpact:
        """Return the simulation's result, marked as uncertain if reality may differ, or with the cause of a loss."""
        tasks = self._tasks_of(service)
        impact = self._simulated_impact(service, tasks)
        if (doubt := self._doubt(service, tasks)) is not None:
            return as_uncertain(impact, *doubt)

        # A global service does not miss the tasks of the nodes that are gone.
        has_enough_tasks = len(tasks.running_at_end) >= len(tasks.running_before) or service.spec.mode.is_per_node
        if tasks.running_at_end and has_enough_tasks:
            return impact

        cause, advice = self._shortfall(service, tasks.pending)
        return replace(impact, cause=cause, remedies=advice)

    def _tasks_of(self, service: Service) -> _ServiceTasks:
        running_before = {task.id: task for task in _running(self._before, service)}
        running_at_end = list(_running(self._end, service))
        started = [task for task in running_at_end if task.id not in running_before]
        pending = next(filter(is_unassigned, self._end.tasks_of_service(service.id)), None)
        return _ServiceTasks(running_before, running_at_end, started, pending)

    def _simulated_impact(self, service: Service, tasks: _ServiceTasks) -> ServiceImpact:
        count_at_end = len(tasks.running_at_end)
        kept = count_at_end - len(tasks.started)
        # An update in progress may also replace the tasks on other nodes. They still count as survivors.
        staying = sum(not must_leave(self._start, task) for task in tasks.running_before.values())
        surviving = max(kept, min(count_at_end, staying))

        if surviving:
            outcome = Outcome.KEEPS_SERVING
        elif count_at_end:
            outcome = Outcome.RESTARTS
        else:
            outcome = Outcome.STAYS_DOWN

        is_replicated = service.spec.mode.replicated is not None
        return ServiceImpact(
            service.id,
            service.spec.name,
            outcome,
            running=len(tasks.running_before),
            surviving=surviving,
            restarted=count_at_end - surviving,
            destinations=tuple(sorted({name_of_node(self._end, task.node_id) for task in tasks.started})),
            wants_redundancy=is_replicated and desired_replicas(self._before, service) > 1,
            stack=service.stack,
        )

    def _doubt(self, service: Service, tasks: _ServiceTasks) -> tuple[str, str] | None:
        """Return why the real outcome may differ from the simulated one, and the remedy."""
        if not tasks.running_at_end:
            # It stays down in the simulation, but might get a node in another order of scheduling.
            if tasks.pending and self._table and self._contention.may_win(tasks.pending, now=self._now):
                return CONTENTION, _ADD_NODE
            return None

        if not any(_is_ready(self._end.node(task.node_id)) for task in tasks.running_at_end):
            return "its other tasks are on nodes that do not answer", "See `pyswarm node ls`."

        lasting = self._lasting(service, tasks.running_at_end)
        if not lasting:
            return "an update or a drain may stop its other tasks, even before the loss is detected", _ASK_AGAIN

        has_lasting_survivor = any(task.id in tasks.running_before for task in lasting)
        if has_lasting_survivor:
            return None
        return self._restart_risk(service, tasks.started[0], tasks.running_before.values())

    def _restart_risk(self, service: Service, new: Task, running: Iterable[Task]) -> tuple[str, str] | None:
        """Return why a task that started in the simulation may not start in reality, and the remedy."""
        node = self._end.node(new.node_id)
        # The scheduler uses an impaired node if there is no other.
        if node and (condition := worst_condition(node, service.spec.task_template.networks)):
            remedy = f"See `pyswarm why {node_reference(self._end, node.id)}`."
            return f"node {node_name(node)} has the condition {condition.type}", remedy
        is_noticed_later = any(is_lost(self._start.node(id)) != is_lost(self._before.node(id)) for id in self._lost_ids)
        if is_noticed_later and self._before.task(new.id) and self._contention.has_exclusive_mount(new):
            return "its next task may take an exclusive mount to the lost node before the loss is detected", _ASK_AGAIN
        if self._contention.may_lose(new):
            return CONTENTION, _ADD_NODE
        if not self._has_run(service, new, running):
            return "no task of the version that would start is running now", f"See `pyswarm why {service.spec.name}`."
        if node and uses_host_network(service.spec.task_template):
            # No manager knows which ports its program opens, or which of them are in use on a node.
            remedy = f"Check that they are free: run `ss -ltunp` on {node_name(node)}."
            return f"it uses the host's network, and its ports may be taken on node {node_name(node)}", remedy
        return None

    def _lasting(self, service: Service, tasks: Sequence[Task]) -> list[Task]:
        """Leave out the tasks that must leave their node, and those whose slot has a successor on a lost node."""
        lost = (t for t in self._start.tasks_of_service(service.id) if t.is_live and t.node_id in self._lost_ids)
        attempts = {task.slot: task.attempt for task in sorted(lost, key=lambda task: task.attempt) if task.slot}
        if service.spec.task_template.restart_policy.condition is RestartCondition.NONE:
            # If the older task is stopped first, the slot gets no further task.
            tasks = [task for task in tasks if task.slot not in attempts or self._start.task(task.id) is not None]
        return [
            task for task in tasks if task.attempt >= attempts.get(task.slot, 0) and not must_leave(self._end, task)
        ]

    def _has_run(self, service: Service, new: Task, running: Iterable[Task]) -> bool:
        """Whether a running task shows that the version of a new one works."""
        revisions = filter(None, map(self._before.revision_of, running))
        return any(old.id == new.revision_id or differs_only_in_placement(old, service) for old in revisions)

    def _shortfall(self, service: Service, pending: Task | None) -> tuple[str, tuple[str, ...]]:
        """Return why a service ends with fewer tasks, and the remedies."""
        name = service.spec.name
        if self._table is None:
            return "without a quorum, no task is replaced", ()
        if service.spec.mode.is_per_node:
            return "it runs on no other node", (_ADD_NODE,)
        if any(awaited_node(self._end, service, task) for task in self._end.tasks_of_service(service.id)):
            remedy = f"If it may run twice at once: `pyswarm service update --failover always {name}`."
            return "its run waits for the node, where it may still be at work", (remedy,)
        if pending is not None:
            return pending.status.err or "it waits for another task", self._remedies(pending, self._table)
        if service.spec.task_template.restart_policy.condition is RestartCondition.NONE:
            remedy = f"Let it restart: `pyswarm service update --restart-condition on-failure {name}`."
            return "its restart condition is none", () if service.spec.mode.is_job else (remedy,)
        return "its tasks are not replaced", (f"See `pyswarm why {name}`.",)

    def _remedies(self, task: Task, table: NodeTable) -> tuple[str, ...]:
        revision = self._end.revision_of(task)
        if revision is None or known_reason(task.status.reason).code != ReasonCode.NO_SUITABLE_NODE:
            return ()  # the feature that holds the task back knows the remedy
        if host_data_paths(revision.task_template):
            # Dropping a constraint could start it without its data.
            return ("Add a node that can run it, and that has the data of its host paths.",)
        if self._verdicts > VERDICTS_MAX:
            return (_ADD_NODE,)
        self._verdicts += len(table.infos)
        rules = affinity_filter_for(self._end, revision, table)
        remaining = (info for id, info in table.infos.items() if info.node == self._before.node(id))
        examples = {verdicts_on(info, revision, rules): node_reference(self._end, info.node.id) for info in remaining}
        groups = (NodeGroup((name,), verdicts) for verdicts, name in examples.items())
        return remedies(self._end, revision, sorted(groups, key=lambda group: group.refusals))[:REMEDIES_MAX]


def as_uncertain(impact: ServiceImpact, cause: str, remedy: str) -> ServiceImpact:
    return replace(impact, outcome=Outcome.UNCERTAIN, cause=cause, remedies=(remedy,))


def has_ready_survivor(snapshot: Snapshot, service: Service) -> bool:
    nodes = (snapshot.node(task.node_id) for task in _running(snapshot, service) if not must_leave(snapshot, task))
    return any(map(_is_ready, nodes))


def _is_ready(node: Node | None) -> bool:
    return node is not None and node.status.state is NodeState.READY


def _running(snapshot: Snapshot, service: Service) -> Iterator[Task]:
    tasks = snapshot.tasks_of_service(service.id)
    return (t for t in tasks if t.state is TaskState.RUNNING and t.is_wanted and not is_lost(snapshot.node(t.node_id)))


def must_leave(snapshot: Snapshot, task: Task) -> bool:
    revision = snapshot.revision_of(task)
    return revision is None or bool(
        reason_to_leave(task, snapshot.node(task.node_id), revision.task_template.placement)
    )


def is_unassigned(task: Task) -> bool:
    return task.state < TaskState.ASSIGNED and task.is_wanted
