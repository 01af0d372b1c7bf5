"""Invariants of a simulated cluster, checked at every commit and at every container start."""

from collections.abc import Mapping

from lib.cluster_sim.agent import AgentTask, SimAgent

from pyswarm.common.heartbeat_timing import BLIP_SECONDS
from pyswarm.common.rules.storage.mount_claims import has_writable_mount
from pyswarm.common.rules.tasks.slot_history import slot_key
from pyswarm.manager.core.orchestrator.moves.drain import drain_deadline
from pyswarm.manager.core.orchestrator.reconcile import STOP_WAIT_SECONDS
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.manager.core.tasks.placement import accepts_new_tasks, is_drained, is_lost, satisfies
from pyswarm.manager.core.tasks.prefetch import can_prefetch, pulled_node_id
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.proto.model.conditions import Severity
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.states import (
    Availability,
    Concurrency,
    FailureAction,
    NodeState,
    StableSlots,
    TaskState,
    UpdateOrder,
    UpdateState,
)

MOVE_SECONDS = 60.0
"""A node may be active again before what left it, the new one first, is gone."""

OVERTAKEN_SECONDS = 1.0
"""A node or service may have changed between a decision and its commit."""


class InvariantBroken(AssertionError):
    """A run violated an invariant."""


class InvariantChecker:
    def __init__(self, agents: Mapping[str, SimAgent]) -> None:
        self._agents = agents
        self._given_up: set[str] = set()
        """Tasks whose node was lost: a replacement may run beside what runs there still, unheard of."""
        self._unreplaced: dict[tuple[str, object], str] = {}
        """By service and slot: its only task, which ran when its node was lost, until another one is placed."""
        self._begun: dict[str, dict[int, float]] = {}
        """The scheduled time of each run of a schedule, by service and run."""
        self._have_run: set[str] = set()
        """Services that were seen to run at least once, by name."""
        self._slots_that_ran: set[tuple[str, int]] = set()
        self._in_stable_slots: set[str] = set()
        """Tasks that were created while their service had stable slots."""
        self._state_committed_at: dict[str, float] = {}
        """By node: when its last change of state was committed."""
        self._recovered_at: dict[str, float] = {}
        """By task: when it stopped waiting for its node to recover."""
        self._slot_added_at: dict[tuple[str, int], float] = {}
        """By service and slot: when the scale-up that added it was committed."""
        self.has_slow_commits = False
        """A commit may take longer than `OVERTAKEN_SECONDS`, so a placement is judged by when it was decided."""
        self.is_crowded = False
        """A replacement may fit on no healthy node, or only in the room that a stopping task leaves."""
        self.placements = 0
        self.runs = 0
        self.nodes_lost = 0
        self.reinstatements = 0

    def restored(self) -> None:
        """Restored managers may know none of the tasks that the nodes have, and number their runs anew."""
        self._given_up.update(id for agent in self._agents.values() for id in agent.tasks)
        self._unreplaced.clear()
        self._begun.clear()

    # -- at every commit

    def committed(self, commit: Commit, now: float) -> None:
        for event in commit.events:
            subject, old = event.object, event.old
            if event.action == "delete":
                continue
            if isinstance(subject, Node) and isinstance(old, Node) and subject.status.state is not old.status.state:
                self._state_committed_at[subject.id] = now
            if isinstance(subject, Service) and isinstance(old, Service):
                added = range(_replicas(old) + 1, _replicas(subject) + 1)
                self._slot_added_at.update({(subject.id, slot): now for slot in added})
            if isinstance(subject, Service) and subject.is_stopped:
                self._unreplaced = {slot: id for slot, id in self._unreplaced.items() if slot[0] != subject.id}
            if isinstance(subject, Service):
                self._service_written(subject)
            elif isinstance(subject, Task):
                if event.action == "create":
                    self._check_canary(subject, commit.snapshot, now)
                    self._check_retry(subject, commit.snapshot, now)
                    self._check_stable_slot_created(subject, commit.snapshot)
                self._task_written(old if isinstance(old, Task) else None, subject, commit.snapshot, now)
            elif isinstance(subject, Node) and is_lost(subject) and not (isinstance(old, Node) and is_lost(old)):
                self._node_lost(subject, commit.snapshot, now)
            elif isinstance(subject, Node) and isinstance(old, Node) and is_lost(old) and not is_lost(subject):
                self._node_returned(old, subject, commit.snapshot)

    def _task_written(self, old: Task | None, new: Task, snapshot: Snapshot, now: float) -> None:
        if old is not None and old.desired_state is TaskState.SHUTDOWN and new.is_live and new.id in self._given_up:
            self._check_reinstated(new, snapshot)
        elif old is not None and (new.desired_state < old.desired_state or new.state < old.state):
            raise InvariantBroken(f"task {new.id} went back: {old.state.name} to {new.state.name}, or its desired one")
        if old is not None and old.status.node_condition and not new.status.node_condition:
            self._recovered_at[new.id] = now
        if new.state is TaskState.RUNNING and (service := snapshot.service(new.service_id)) is not None:
            self._have_run.add(service.spec.name)
            self._slots_that_ran.add((service.id, new.slot))
        if old is not None and old.is_live and old.state is TaskState.RUNNING and not new.is_wanted:
            self._check_fetched_first(new, snapshot, now)
        if old is not None and old.desired_state < TaskState.REMOVE <= new.desired_state and not old.is_prefetching:
            self._check_stable_slot_removed(new, snapshot, now)
        if new.state is TaskState.ASSIGNED and (old is None or old.state < TaskState.ASSIGNED):
            self.placements += 1
            self._unreplaced.pop(_slot_id(new), None)
            self._check_placement(new, snapshot, now)

    def _check_reinstated(self, task: Task, snapshot: Snapshot) -> None:
        """A stop is taken back only as the node returns, and only if the slot has no other live task."""
        self.reinstatements += 1
        self._given_up.discard(task.id)
        node = snapshot.node(task.node_id)
        if node is None or is_lost(node) or node.version != task.version:
            raise InvariantBroken(f"task {task.id} was reinstated, but not with the return of its node")
        if others := _other_live_tasks(task, snapshot):
            raise InvariantBroken(f"task {task.id} was reinstated beside {others}")

    def _node_returned(self, old: Node, new: Node, snapshot: Snapshot) -> None:
        """A silence stops no up-to-date task that was replaced nowhere else."""
        may_keep_tasks = old.description.instance_id == new.description.instance_id and not is_drained(new)
        for task in snapshot.tasks_of_node(new.id):
            if self._unreplaced.get(_slot_id(task)) != task.id:
                continue
            del self._unreplaced[_slot_id(task)]
            service = snapshot.service(task.service_id)
            is_current = service is not None and service.spec_version == task.spec_version
            is_stopped = task.desired_state is TaskState.SHUTDOWN and task.state is TaskState.RUNNING
            if may_keep_tasks and is_current and is_stopped:
                raise InvariantBroken(f"task {task.id} stops after a silence of {new.id}, and nothing has replaced it")

    def _check_fetched_first(self, stopped: Task, snapshot: Snapshot, now: float) -> None:
        """A running task is stopped for a replacement only when that task's node has its image."""
        service, node = snapshot.service(stopped.service_id), snapshot.node(stopped.node_id)
        if service is None or service.spec.mode.is_job or node is None or stopped.id in self._given_up:
            return
        if self.is_crowded or not can_prefetch(node) or (is_drained(node) and drain_deadline(node) <= now):
            return
        constraints = service.spec.task_template.placement.constraints
        others = (n for n in snapshot.nodes() if accepts_new_tasks(n) and satisfies(n, constraints))
        if all(max(n.status.changed_at, n.availability_since) > now - OVERTAKEN_SECONDS for n in others):
            return  # a drain also stops a task that has nowhere to go
        slot = slots_of(service, snapshot.tasks_of_service(service.id)).get(slot_key(service, stopped))
        if slot is None or slot.is_running:
            return
        # An update may prefetch beside the replacement that a move has just released.
        for task in [task for task in slot.live if not task.is_prefetching] or slot.live:
            agent, revision = self._agents.get(task.node_id or pulled_node_id(task)), snapshot.revision_of(task)
            assert revision is not None
            if agent is None or revision.task_template.container_spec.image not in agent.images:
                raise InvariantBroken(f"task {stopped.id} stops before the image of {task.id} is on its node")

    def _service_written(self, service: Service) -> None:
        """No scheduled time has two runs, and no two runs are active where the policy forbids it."""
        if service.spec.schedule is None or not service.job_status.scheduled_at:
            return
        begun = self._begun.setdefault(service.id, {})
        begun[service.job_status.iteration] = service.job_status.scheduled_at
        if len(set(begun.values())) < len(begun):
            raise InvariantBroken(f"a scheduled time of {service.spec.name} has two runs: {begun}")
        self.runs = sum(map(len, self._begun.values()))
        active = [run.iteration for run in (*service.runs, service.job_status) if run.is_active]
        if service.spec.schedule.concurrency is not Concurrency.ALLOW and len(active) > 1:
            raise InvariantBroken(f"runs {active} of {service.spec.name} are active at once")

    def _check_stable_slot_created(self, task: Task, snapshot: Snapshot) -> None:
        """An ordered slot gets its first task only after the slot below it has run."""
        service = snapshot.service(task.service_id)
        if service is None or not service.spec.stable_slots:
            return
        self._in_stable_slots.add(task.id)
        is_in_order = task.attempt or task.slot == 1 or (service.id, task.slot - 1) in self._slots_that_ran
        if service.spec.stable_slots is StableSlots.ORDERED and not is_in_order:
            raise InvariantBroken(f"slot {task.slot} of {service.spec.name} starts before the one below it has run")

    def _check_stable_slot_removed(self, task: Task, snapshot: Snapshot, now: float) -> None:
        """A stable slot within the replica count is never removed, and ordered slots stop one at a time."""
        service = snapshot.service(task.service_id)
        if service is None or not service.spec.stable_slots or service.spec.mode.replicated is None:
            return
        is_overtaken = self._slot_added_at.get((service.id, task.slot), 0.0) > now - OVERTAKEN_SECONDS
        if task.slot <= _replicas(service) and not is_overtaken:
            raise InvariantBroken(f"slot {task.slot} of {service.spec.name} was removed, and is wanted")
        tasks = snapshot.tasks_of_service(service.id)
        kept = slots_of(service, tasks)
        running = (t for t in tasks if t.state is TaskState.RUNNING and t.id not in self._given_up)
        stopping = {t.slot for t in running if t.slot not in kept and t.id in self._in_stable_slots}
        if service.spec.stable_slots is StableSlots.ORDERED and len(stopping) > 1:
            raise InvariantBroken(f"slots {sorted(stopping)} of {service.spec.name} stop at once")

    def _check_canary(self, task: Task, snapshot: Snapshot, now: float) -> None:
        """An update takes no slot beyond a canary step whose slots were not all watched for their monitor time."""
        service = snapshot.service(task.service_id)
        if service is None or not task.why.startswith("updating to") or task.spec_version != service.spec_version:
            return
        if service.update_status.state is not UpdateState.UPDATING:
            return
        config = service.spec.update_config
        slots = slots_of(service, snapshot.tasks_of_service(service.id))
        fresh = [t for slot in slots.values() for t in slot.tasks if t.spec_version == service.spec_version]
        known = {slot_key(service, t) for t in fresh if _was_watched(t, config.monitor_seconds, now)}
        # A slot that lost its new task with its node, or waits for its node to recover, is none that was taken.
        # The node may recover between the decision and its commit.
        live = [t for t in fresh if t.is_live and self._recovered_at.get(t.id, 0.0) < now - OVERTAKEN_SECONDS]
        taken = {slot_key(service, t) for t in live if not t.status.node_condition} | known
        for step in map(int, config.canary):
            if len(taken) > step > len(known):
                raise InvariantBroken(f"{service.spec.name} goes on to {taken}, and {known} are all that is known well")

    def _check_retry(self, task: Task, snapshot: Snapshot, now: float) -> None:
        """With the failure action `retry`, an update takes no slot while failing slots use up its parallelism."""
        service = snapshot.service(task.service_id)
        if service is None or not task.why.startswith("updating to") or task.spec_version != service.spec_version:
            return
        config = service.spec.update_config
        if config.failure_action is not FailureAction.RETRY or service.update_status.state is not UpdateState.UPDATING:
            return
        failing = []
        for key, slot in slots_of(service, snapshot.tasks_of_service(service.id)).items():
            fresh = [t for t in slot.tasks if t.spec_version == service.spec_version]
            has_failed = any(t.state is TaskState.FAILED and not t.status.node_condition for t in fresh)
            retries = [t for t in fresh if t.is_live and not t.status.node_condition]
            is_unproven = bool(retries) and not any(_was_watched(t, config.monitor_seconds, now) for t in retries)
            # Slots that are taken in the same commit do not wait for each other.
            if has_failed and is_unproven and all(t.version < task.version for t in retries if t.why == task.why):
                failing.append(key)
        # Stable slots of which none runs are all replaced at once.
        has_running = any(t.is_live and t.state is TaskState.RUNNING for t in snapshot.tasks_of_service(service.id))
        if 0 < config.parallelism <= len(failing) and has_running:
            raise InvariantBroken(f"{service.spec.name} goes on to slot {slot_key(service, task)}, past {failing}")

    def _check_placement(self, task: Task, snapshot: Snapshot, now: float) -> None:
        node, revision = snapshot.node(task.node_id), snapshot.revision_of(task)
        if node is None or revision is None:
            raise InvariantBroken(f"task {task.id} was placed on {task.node_id}, which is not there")
        service = snapshot.service(task.service_id)
        awaited = {each.service for each in service.spec.depends_on} if service is not None else set()
        if awaited - self._have_run:
            raise InvariantBroken(f"task {task.id} of {revision.service_name} comes before {awaited - self._have_run}")
        placement = revision.task_template.placement
        if not satisfies(node, placement.constraints):
            raise InvariantBroken(f"task {task.id} was placed on {node.id}, against {placement.constraints}")
        is_old = node.status.changed_at < now - OVERTAKEN_SECONDS and node.availability_since < now - OVERTAKEN_SECONDS
        if self.has_slow_commits:
            is_old = self._state_committed_at.get(node.id, 0.0) < task.status.timestamp - OVERTAKEN_SECONDS
        is_open = node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
        if not is_open and is_old:
            raise InvariantBroken(f"task {task.id} was placed on {node.id}, which takes none")
        alternatives = (_is_healthy(n, now) and satisfies(n, placement.constraints) for n in snapshot.nodes())
        if _is_broken(node, now) and not self.is_crowded and any(alternatives):
            raise InvariantBroken(f"task {task.id} was placed on {node.id}, which has a condition")
        here = [t for t in snapshot.tasks_of_node(node.id) if TaskState.ASSIGNED <= t.state <= TaskState.RUNNING]
        here = [t for t in here if t.is_wanted or not self.is_crowded]
        reserved = [r.task_template.resources.reservations for t in here if (r := snapshot.revision_of(t)) is not None]
        if sum(r.nano_cpus for r in reserved) > node.description.resources.nano_cpus:
            raise InvariantBroken(f"more processors are reserved on {node.id} than it has, with task {task.id}")
        fellows = [t for t in here if t.service_id == task.service_id and t.is_wanted]
        if 0 < placement.max_replicas < len(fellows):
            raise InvariantBroken(f"{len(fellows)} replicas on {node.id}, where {placement.max_replicas} may be")

    def _node_lost(self, node: Node, snapshot: Snapshot, now: float) -> None:
        self.nodes_lost += 1
        self._given_up |= {task.id for task in snapshot.tasks_of_node(node.id)}
        for task in () if is_drained(node) else snapshot.tasks_of_node(node.id):
            if task.state is task.desired_state is TaskState.RUNNING and not _other_live_tasks(task, snapshot):
                self._unreplaced[_slot_id(task)] = task.id
        # The virtual wall clock is the loop's, so outages and commits are timed by one clock.
        longest = max((end or now) - began for began, end in [*self._agents[node.id].outages[-3:], (now, now)])
        if longest <= BLIP_SECONDS:
            raise InvariantBroken(f"{node.id} was declared down for a blip of {longest:.2f} s")

    # -- at every start of a container

    def started(self, held: AgentTask, snapshot: Snapshot, now: float) -> None:
        """Never more running containers of one slot than the order of the update, or a move, allows."""
        task = held.assigned.task
        service = snapshot.service(task.service_id)
        if service is None:
            return
        if service.spec.mode.is_job:
            self._job_started(held, service)
            return
        key = slot_key(service, task)
        running = [
            other.assigned.task.id
            for agent in self._agents.values()
            for other in agent.tasks.values()
            if other.is_running
            and other.assigned.task.service_id == service.id
            and slot_key(service, other.assigned.task) == key
            and other.assigned.task.id not in self._given_up
        ]
        stored = [t for id in running if (t := snapshot.task(id)) is not None]
        is_exclusive = task.id in self._in_stable_slots or has_writable_mount(service.spec.task_template)
        if not is_exclusive and 0 < task.start_after <= now - STOP_WAIT_SECONDS:
            # As in Swarm, a replacement does not wait for ever. Overloaded managers may not reach a node for that long.
            overdue = {t.id for t in stored if t.desired_state > TaskState.RUNNING}
            running = [id for id in running if id not in overdue]
        orders = {service.spec.update_config.order}
        if service.previous_spec is not None:
            orders.add(service.previous_spec.update_config.order)
        is_moved = any(t.move is not None or _is_drained(snapshot.node(t.node_id), now) for t in stored)
        is_doubled = (UpdateOrder.START_FIRST in orders or is_moved) and task.id not in self._in_stable_slots
        if len(running) > (2 if is_doubled else 1):
            raise InvariantBroken(f"slot {key} of {service.spec.name} runs {sorted(running)} at once")

    def _job_started(self, held: AgentTask, service: Service) -> None:
        """A job never has more containers at work than it may, and never two that do the same work."""
        job, run = service.spec.mode.replicated_job, held.assigned.task.job_iteration
        at_work = [
            other.assigned.task
            for agent in self._agents.values()
            for other in agent.tasks.values()
            if other.is_running
            and other.assigned.task.service_id == service.id
            and other.assigned.task.job_iteration == run
            and other.assigned.task.id not in self._given_up
        ]
        if job is not None and 0 < job.max_concurrent < len(at_work):
            raise InvariantBroken(f"{len(at_work)} tasks of job {service.spec.name} work at once")
        if len({slot_key(service, t) for t in at_work}) < len(at_work):
            raise InvariantBroken(f"a slot of job {service.spec.name} is worked on twice")


def _slot_id(task: Task) -> tuple[str, object]:
    return task.service_id, task.slot or task.node_id


def _other_live_tasks(task: Task, snapshot: Snapshot) -> list[str]:
    tasks = (t for t in snapshot.tasks_by_id(task.service_id).values() if t.slot == task.slot and t.id != task.id)
    return [
        t.id for t in tasks if t.is_live and _slot_id(t) == _slot_id(task) and t.job_iteration == task.job_iteration
    ]


def _was_watched(task: Task, monitor_seconds: float, now: float) -> bool:
    """Whether a task ran for the monitor time, or showed within it that it does not."""
    if task.state is TaskState.RUNNING:
        return task.status.timestamp + monitor_seconds <= now
    return task.state.is_terminal


def _is_broken(node: Node, now: float) -> bool:
    return any(c.severity >= Severity.BROKEN and c.since < now - OVERTAKEN_SECONDS for c in node.status.conditions)


def _is_healthy(node: Node, now: float) -> bool:
    is_open = node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
    return is_open and not node.status.conditions and node.updated_at < now - OVERTAKEN_SECONDS


def _is_drained(node: Node | None, now: float) -> bool:
    """Whether what runs on the node is moved away, or was until lately."""
    if node is None:
        return False
    return node.spec.availability is Availability.DRAIN or node.availability_since > now - MOVE_SECONDS


def _replicas(service: Service) -> int:
    return service.spec.mode.replicated.replicas if service.spec.mode.replicated else 0
