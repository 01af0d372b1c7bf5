"""Dry run of a change to services: which tasks would start, stop and stay, and on which nodes (pure).

The real orchestrator and scheduler run on a private snapshot, with simulated agents that act instantly and a virtual
clock. Nothing is written. Task failures and concurrent changes cannot be predicted, so tasks never fail in a preview.
For an update, placements are estimates: if several nodes qualify, the choice depends on when the old tasks end.
"""

from collections.abc import Callable, Collection, Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.dispatcher.prefetch import pull_id, with_pull_status
from pyswarm.manager.core.orchestrator.reaper import reap
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.orchestrator.steady_state import is_steady
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.core.tasks.member_groups import member_group_of
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.store.changes import Change, Create, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Service, Task, TaskStatus
from pyswarm.proto.model.spec import ReplicatedMode, ServiceMode, ServiceSpec
from pyswarm.proto.model.states import StableSlots, TaskState

ROUNDS_MAX = 600
NEW_TASKS_MAX = 5_000
"""How many more tasks than they have now are simulated for all services together."""
JOB_BATCHES_MAX = 150
"""Each batch of a job takes rounds of its own, which go through all its slots."""
UPDATE_STEPS = 12
"""A large update is simulated in about this many batches, whatever its real parallelism."""
FEATURE_DELAYS_SECONDS = (10, 60, 600, 3600)
"""Features report no timers, so a recovery advances the clock by each of these, and asks them again."""

SimulateStep = Callable[[Snapshot, Sequence[Service], float, NewId], Sequence[Change]]
"""Returns what a feature's loop would write next for these services at this time, if all of its work succeeded."""


class TaskPlacement(Struct, frozen=True):
    """A task that would start on `node`, or stay pending for `why_not`. `instead_of` is its slot's current node."""

    slot: int
    node: str
    instead_of: str = ""
    why_not: str = ""


class ServicePreview(Struct, frozen=True):
    service_id: str
    kept: int
    stopped: int
    starts: tuple[TaskPlacement, ...]
    omitted: int = 0
    """How many further replicas were not simulated."""


def forecast(
    snapshot: Snapshot,
    changes: Sequence[Change],
    service_ids: Collection[str],
    *,
    now: float,
    steps: Sequence[SimulateStep] = (),
    check: Callable[[], None] = lambda: None,
) -> list[ServicePreview]:
    """Predict what happens to the services if `changes` are written now. `check` is called often, and may raise."""
    simulation = _Simulation(snapshot, changes, frozenset(service_ids), now, check)
    simulation.simplify_specs()
    omitted = simulation.limit_replicas()
    end = simulation.settled(steps)
    return [replace(_compare(snapshot, end, id), omitted=omitted.get(id, 0)) for id in sorted(service_ids)]


def recovery(
    snapshot: Snapshot,
    service_ids: Collection[str],
    *,
    now: float,
    steps: Sequence[SimulateStep],
    check: Callable[[], None],
) -> tuple[Snapshot, NodeTable]:
    """Return the state in which the services settle, for a snapshot in which nodes have just changed or gone down."""
    simulation = _Recovery(snapshot, (), frozenset(service_ids), now, check)
    return simulation.settled(steps), simulation.table


class _Simulation:
    def __init__(
        self,
        snapshot: Snapshot,
        changes: Sequence[Change],
        service_ids: frozenset[str],
        now: float,
        check: Callable[[], None],
    ) -> None:
        self._check = check
        self.snapshot = snapshot
        self.now = self._started_at = now
        self.table = NodeTable(snapshot)
        self._service_ids = service_ids
        self._ids = (f"planned-{number}" for number in range(10**9))
        self._apply(changes)

    def simplify_specs(self) -> None:
        for id in self._service_ids:
            self._drop_dependencies(id)
            self._drop_slot_order(id)
            self._drop_member_order(id)
            self._raise_parallelism(id)

    def limit_replicas(self) -> dict[str, int]:
        """Share `NEW_TASKS_MAX` among the growing services, and return how many replicas each lacks, by its id."""
        snapshot, omitted, allowed = self.snapshot, {}, NEW_TASKS_MAX
        services = filter(None, map(snapshot.service, self._service_ids))
        growths = sorted((_replicas(snapshot, s) - len(snapshot.tasks_of_service(s.id)), s.id, s) for s in services)
        for position, (growth, id, service) in enumerate(growths):
            share = allowed // (len(growths) - position)
            if (job := service.spec.mode.replicated_job) is not None and job.max_concurrent:
                share = min(share, job.max_concurrent * JOB_BATCHES_MAX)
            allowed -= min(max(growth, 0), share)
            if growth > share:
                omitted[id] = growth - share
                self._apply([Update(_with_replicas(service, _replicas(snapshot, service) - omitted[id]))])
        return omitted

    def settled(self, steps: Sequence[SimulateStep]) -> Snapshot:
        """Run the simulation until nothing changes, and return the final snapshot."""
        for _ in range(ROUNDS_MAX):
            wake_times = [wake_at for id in sorted(self._service_ids) if (wake_at := self._decide(id)) is not None]
            before = self.snapshot
            self._simulate_features(steps)
            self._schedule()
            self._apply(list(self._agent_changes()))
            if wake_times and self.snapshot is before:
                later = [at for at in wake_times if at > self.now]
                if not later:
                    break
                self.now = min(later)
            elif self.snapshot is before:
                break
            else:
                self.now += 0.01
        return self.snapshot

    def _decide(self, service_id: str) -> float | None:
        service = self.snapshot.service(service_id)
        if service is None:
            plan = reap(self.snapshot, service_id, now=self.now)
            self._apply(plan.changes)
            return self.now + 0.01 if plan.changes else None
        plan = self._reconcile(service)
        self._apply(plan.changes)
        if service.spec.schedule is not None and not plan.changes:
            return None  # future scheduled runs are not predicted
        return self.now + 0.01 if plan.changes else plan.recheck_at

    def _reconcile(self, service: Service) -> Plan:
        return reconcile(self.snapshot, service, now=self.now, new_id=lambda: next(self._ids))

    def _reached_state(self, task: Task) -> TaskState:
        if task.desired_state > TaskState.COMPLETE:
            return TaskState.SHUTDOWN
        if task.desired_state is TaskState.COMPLETE:
            return TaskState.COMPLETE
        return TaskState.READY if task.desired_state is TaskState.READY else TaskState.RUNNING

    def _simulate_features(self, steps: Sequence[SimulateStep]) -> None:
        services = list(filter(None, map(self.snapshot.service, self._service_ids)))
        for step in steps:
            self._apply(step(self.snapshot, services, self.now, lambda: next(self._ids)))

    def _schedule(self) -> None:
        waiting = [
            t for id in self._service_ids for t in self.snapshot.tasks_of_service(id) if t.state < TaskState.ASSIGNED
        ]
        self._apply(schedule(self.snapshot, waiting, now=self.now, table=self.table).changes)

    def _agent_changes(self) -> Iterator[Change]:
        """Simulate agents that reach the desired state at once."""
        for id in self._service_ids:
            for task in self.snapshot.tasks_of_service(id):
                if pull_id(task):
                    yield Update(with_pull_status(self.snapshot, task, TaskStatus(TaskState.COMPLETE), now=self.now))
                if task.state is task.desired_state:
                    continue
                state = self._reached_state(task)
                if TaskState.ASSIGNED <= task.state <= TaskState.RUNNING and state is not task.state:
                    yield Update(replace(task, status=TaskStatus(state=state, timestamp=self.now)))

    def _apply(self, changes: Sequence[Change]) -> None:
        self._check()
        if not changes:
            return
        stamped = [Create(replace(c.object, created_at=self.now)) if isinstance(c, Create) else c for c in changes]
        self.snapshot, events = self.snapshot.step(stamped, version=self.snapshot.version + 1)
        for event in events:
            if isinstance(event.object, Task):
                old = event.old if isinstance(event.old, Task) else None
                self.table.task_changed(old, None if event.action == "delete" else event.object, self.snapshot)
            else:
                self.table.other_changed(event)

    def _drop_dependencies(self, service_id: str) -> None:
        """Dependencies may take any time to start, and do not affect the service's placement."""
        service = self.snapshot.service(service_id)
        if service is not None and service.hold is not None:
            spec = replace(service.spec, depends_on=())
            self._apply([Update(replace(service, spec=spec))])

    def _drop_slot_order(self, service_id: str) -> None:
        """Start ordered slots together. Otherwise the preview would omit the slots above one that fits no node."""
        service = self.snapshot.service(service_id)
        if service is not None and service.spec.stable_slots is StableSlots.ORDERED:
            self._apply([Update(replace(service, spec=replace(service.spec, stable_slots=StableSlots.PARALLEL)))])

    def _drop_member_order(self, service_id: str) -> None:
        """Update members together. Otherwise the preview would omit the restarts that wait for one that is down."""
        service = self.snapshot.service(service_id)
        if service is None or not member_group_of(self.snapshot, service):
            return
        update_config = replace(service.spec.update_config, parallelism=0)
        rollback_config = replace(service.spec.rollback_config, parallelism=0)
        spec = replace(service.spec, update_config=update_config, rollback_config=rollback_config)
        self._apply([Update(replace(service, spec=spec))])

    def _raise_parallelism(self, service_id: str) -> None:
        service = self.snapshot.service(service_id)
        if service is None or service.spec.mode.is_job:
            return
        minimum = len(self.snapshot.tasks_of_service(service_id)) // UPDATE_STEPS
        if 0 < service.spec.update_config.parallelism < minimum:
            config = replace(service.spec.update_config, parallelism=minimum)
            self._apply([Update(replace(service, spec=replace(service.spec, update_config=config)))])


class _Recovery(_Simulation):
    """Lost nodes report nothing. Time stands still for jobs, because nothing says when they would make room."""

    def settled(self, steps: Sequence[SimulateStep]) -> Snapshot:
        for id in self._service_ids:
            self._raise_parallelism(id)
        snapshot = super().settled(steps)
        for seconds in FEATURE_DELAYS_SECONDS:
            self.now += seconds
            self._simulate_features(steps)
            if self.snapshot is not snapshot:
                snapshot = super().settled(steps)
        return snapshot

    def _reconcile(self, service: Service) -> Plan:
        if service.spec.mode.is_job:
            return Plan(reconcile(self.snapshot, service, now=self._started_at, new_id=lambda: next(self._ids)).changes)
        return Plan() if is_steady(self.snapshot, service) else super()._reconcile(service)

    def _reached_state(self, task: Task) -> TaskState:
        if is_lost(self.snapshot.node(task.node_id)):
            return task.state
        return TaskState.RUNNING if task.desired_state is TaskState.COMPLETE else super()._reached_state(task)


def _replicas(snapshot: Snapshot, service: Service) -> int:
    job = service.spec.mode.replicated_job
    return desired_replicas(snapshot, service) if job is None else job.total_completions


def _with_replicas(service: Service, count: int) -> Service:
    mode = ServiceMode(replicated=ReplicatedMode(count))
    if (job := service.spec.mode.replicated_job) is not None:
        mode = ServiceMode(replicated_job=replace(job, total_completions=count))
    return replace(service, spec=replace(service.spec, mode=mode, autoscale=None))


def _compare(before: Snapshot, after: Snapshot, service_id: str) -> ServicePreview:
    live = {t.id: t for t in before.tasks_of_service(service_id) if t.is_live}
    live_after = {t.id for t in after.tasks_of_service(service_id) if t.is_live}
    created = [t for t in after.tasks_of_service(service_id) if before.task(t.id) is None and t.is_wanted]
    # An old task that stays pending throughout waits for the same reason.
    waiting = [t for id, t in live.items() if id in live_after and t.state < TaskState.ASSIGNED]
    old_nodes = {t.slot: t.node_id for t in live.values() if t.slot}
    starts = [
        TaskPlacement(
            t.slot,
            _name(after.node(t.node_id)),
            _name(before.node(old_nodes.get(t.slot, ""))),
            _pending_reason(after, t.id),
        )
        for t in sorted([*created, *waiting], key=lambda t: (t.slot, t.node_id, t.id))
    ]
    return ServicePreview(
        service_id=service_id,
        kept=len(live.keys() & live_after) - len(waiting),
        stopped=len(live.keys() - live_after),
        starts=tuple(starts),
    )


def _pending_reason(after: Snapshot, task_id: str) -> str:
    task = after.task(task_id)
    if task is None or task.state >= TaskState.ASSIGNED:
        return ""
    return task.status.err or "it waits for another task to stop"


def _name(node: Node | None) -> str:
    return "" if node is None else node_name(node)


def changed_specs(before: Snapshot, after: Snapshot, service_id: str) -> tuple[ServiceSpec, ServiceSpec] | None:
    """Return a service's spec before and after, or None if it is missing from either snapshot."""
    old, new = before.service(service_id), after.service(service_id)
    return None if old is None or new is None else (old.spec, new.spec)
