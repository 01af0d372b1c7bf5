"""A cluster on a virtual clock: the real decisions, applied to a snapshot, with simulated agents that obey them.


    world = World(nodes=3); world.create(spec); world.settle()

`settle` lets managers decide and agents act until nothing changes and no timer is pending. It fails when that takes
more rounds than any legitimate change needs, which exposes decisions that never converge.
"""

from collections.abc import Callable
from itertools import count
from math import inf
from typing import Any

from lib.managers.features import FEATURES
from lib.managers.migration import next_migration_write
from lib.specs.builders import FakeClock, a_cluster, a_node, with_overlay
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import IMAGE_PREFETCH
from pyswarm.common.rules.storage.anonymous_volumes import volumes_to_name
from pyswarm.manager.core.dispatcher.prefetch import pull_id
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.core.operations import services
from pyswarm.manager.core.operations.network_removal import plan_cleanup
from pyswarm.manager.core.operations.networks import create_network
from pyswarm.manager.core.orchestrator.reaper import reap
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.orchestrator.reinstatement import reinstate_tasks
from pyswarm.manager.core.orchestrator.steady_state import is_steady
from pyswarm.manager.core.orchestrator.volume_records import record_data_locations
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.formats import PREVIOUS_FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Network, Node, Service, Task, TaskStatus
from pyswarm.proto.model.spec import ServiceSpec, container_names
from pyswarm.proto.model.states import Availability, NodeState, TaskState

ROUNDS_MAX = 400

WORK_SECONDS = 10.0
"""How long the container of a job works."""


class World:
    """`after_round` hooks see every state the world passes through."""

    def __init__(self, nodes: int = 3) -> None:
        self.clock = FakeClock()
        self.ids = (f"id{n:05}" for n in count(1))
        cluster = a_cluster()
        places = [with_overlay(a_node(f"n{n}"), n) for n in range(1, nodes + 1)]
        places = [
            replace(node, description=replace(node.description, features=(IMAGE_PREFETCH,), instance_id=node.id))
            for node in places
        ]
        self.snapshot = Snapshot.of(cluster, *places, version=1)
        self.broken: set[str] = set()
        """Images whose containers end at once."""
        self.missing: set[str] = set()
        """Images that no registry has."""
        self.pull_seconds: dict[str, float] = {}
        """How long the prefetch of an image takes, if it is not instant. It reports no progress."""
        self.unwell: set[str] = set()
        """Images whose health checks never pass."""
        self.crash_after: dict[str, float] = {}
        """Images whose containers end badly after so many seconds."""
        self.image_volumes: dict[str, tuple[str, ...]] = {}
        """The `VOLUME`s of images, which agents name if a task keeps them."""
        self.dead: set[str] = set()
        """Nodes whose agents do nothing."""
        self.has_websockets = False
        """Whether tasks have connections that never close."""
        self.after_round: list[Callable[[World], None]] = []

    # -- user actions

    def create(self, spec: ServiceSpec) -> Service:
        self.apply(services.create_service(self.snapshot, spec, new_id=self.new_id, hooks=FEATURES).changes)
        return self.service(spec.name)

    def create_network(self, name: str, **of_spec: Any) -> Network:
        self.apply(create_network(self.snapshot, NetworkSpec(name, **of_spec), new_id=self.new_id)[0].changes)
        return self.network(name)

    def update(self, spec: ServiceSpec) -> None:
        service = self.service(spec.name)
        self.apply(services.update_service(self.snapshot, service.id, service.version, spec, hooks=FEATURES).changes)

    def scale(self, name: str, replicas: int) -> None:
        spec = self.service(name).spec
        assert spec.mode.replicated is not None
        mode = replace(spec.mode, replicated=replace(spec.mode.replicated, replicas=replicas))
        self.update(replace(spec, mode=mode))

    def limit_history(self, limit: int) -> None:
        cluster = self.snapshot.cluster
        assert cluster is not None
        self.apply([Update(replace(cluster, spec=replace(cluster.spec, task_history_retention_limit=limit)))])

    def kill(self, node_id: str) -> None:
        """The node loses power, and the dispatcher notices."""
        self.dead.add(node_id)
        self.set_state(node_id, NodeState.DOWN)

    def boot(self, node_id: str) -> None:
        """The node comes back; its containers died with it."""
        self.dead.discard(node_id)
        for task in self.snapshot.tasks_of_node(node_id):
            if TaskState.STARTING <= task.state <= TaskState.RUNNING:
                self._report(task, TaskState.FAILED, "the machine went down")
        self.set_state(node_id, NodeState.READY)

    def reconnect(self, node_id: str) -> None:
        """The node was only cut off: its containers run on."""
        self.dead.discard(node_id)
        node = self.in_state(node_id, NodeState.READY)
        self.apply([*reinstate_tasks(self.snapshot, node), Update(node)])

    def drain(
        self, node_id: str, availability: Availability = Availability.DRAIN, *, timeout_seconds: float = 0.0
    ) -> None:
        """Change a node's availability; tasks of a drained one may stay for so long until others run."""
        node = self.snapshot.node(node_id)
        assert node is not None
        spec = replace(node.spec, availability=availability, drain_timeout_seconds=timeout_seconds)
        self.apply([Update(replace(node, spec=spec, availability_since=self.clock.now()))])

    def join(self, node: Node) -> None:
        self.apply([Create(replace(node, status=replace(node.status, changed_at=self.clock.now())))])

    def fail(self, task: Task) -> None:
        """The task's program breaks."""
        self._report(task, TaskState.FAILED, "task: non-zero exit (1)")

    def end(self, task: Task) -> None:
        """The task's program ends well."""
        self._report(task, TaskState.COMPLETE)

    def report_pull(self, task: Task, status: TaskStatus) -> bool:
        assert task.prefetch is not None
        report = Report(task.prefetch.node_id, pull_id(task), status)
        return self.apply(fold(self.snapshot, [report], now=self.clock.now()).changes)

    # -- queries

    def service(self, name: str) -> Service:
        found = self.snapshot.service_by_name(name)
        assert found is not None
        return found

    def network(self, name: str) -> Network:
        found = self.snapshot.named(Network, name)
        assert found is not None
        return found

    def tasks(self, name: str) -> tuple[Task, ...]:
        return self.snapshot.tasks_of_service(self.service(name).id)

    def fresh(self, name: str) -> list[Task]:
        """Live tasks of the service's present version."""
        version = self.service(name).spec_version
        return [t for t in self.tasks(name) if t.is_live and t.spec_version == version]

    def running(self, name: str) -> list[Task]:
        """Tasks that actually run on a live node, whatever their desired state."""
        return [t for t in self.tasks(name) if t.state is TaskState.RUNNING and t.node_id not in self.dead]

    # -- time

    def settle(self) -> None:
        for _ in range(ROUNDS_MAX):
            wake_at = self.round()
            if wake_at is None:
                return
        raise AssertionError(f"the world did not come to rest in {ROUNDS_MAX} rounds")

    def run_for(self, seconds: float) -> None:
        end = self.clock.now() + seconds
        while self.clock.now() < end:
            if self.round(not_after=end) is None:
                self.clock.advance(end - self.clock.now())

    def round(self, *, not_after: float = inf) -> float | None:
        """Decide, act, and advance to the next timer; return None when settled, else the time."""
        wake_times = []
        changed = False
        service_ids = {s.id for s in self.snapshot.services()} | {t.service_id for t in self.snapshot.tasks()}
        service_ids |= {revision.service_id for revision in self.snapshot.revisions() if revision.removal is not None}
        for service_id in sorted(service_ids):
            plan = self._decide(service_id)
            changed |= bool(plan.changes)
            if plan.recheck_at is not None:
                wake_times.append(plan.recheck_at)
        changed |= self._schedule()
        self._record_assignments()
        changed |= self.apply(plan_cleanup(self.snapshot)[0].changes)
        changed |= self._agents_act()
        for hook in self.after_round:
            hook(self)
        if changed:
            self.clock.advance(0.05)
            return self.clock.now()
        wake_times += [t.status.timestamp + WORK_SECONDS for t in self._at_work()]
        wake_times += [wake_at for t in self.snapshot.tasks() if (wake_at := self._crashes_at(t)) is not None]
        wake_times += filter(None, map(self._pulled_at, self.snapshot.tasks()))
        later = [m for m in wake_times if m > self.clock.now()]
        if not later:
            return None
        self.clock.advance(min(*later, not_after) - self.clock.now())
        return self.clock.now()

    def _schedule(self) -> bool:
        waiting = [t for t in self.snapshot.tasks() if t.state is TaskState.PENDING]
        return self.apply(schedule(self.snapshot, waiting, now=self.clock.now()).changes)

    def _record_assignments(self) -> None:
        """No agent gets a task before its data is on record."""
        for service_id in sorted({t.service_id for t in self.snapshot.tasks() if t.state is TaskState.ASSIGNED}):
            self.apply(record_data_locations(self.snapshot, service_id))

    def _decide(self, service_id: str) -> Plan:
        service = self.snapshot.service(service_id)
        now = self.clock.now()
        plan = (
            Plan()
            if service is None
            else reconcile(self.snapshot, service, now=now, new_id=self.new_id, hooks=FEATURES)
        )
        if service is not None and is_steady(self.snapshot, service):
            assert (plan.changes, plan.recheck_at) == ((), None), "the leader would skip this decision"
        if not plan.changes:
            plan = plan + reap(self.snapshot, service_id, now=now)
        self.apply(plan.changes)
        return plan

    def _agents_act(self) -> bool:
        """Each live agent takes one step for each of its tasks."""
        acted = False
        for task in list(self.snapshot.tasks()):
            if (pulled_at := self._pulled_at(task)) is not None and pulled_at <= self.clock.now():
                acted |= self._finish_pull(task)
            node = self.snapshot.node(task.node_id)
            if node is None or node.id in self.dead or not TaskState.ASSIGNED <= task.state <= TaskState.RUNNING:
                continue
            acted |= self._name_volumes(task) or self._agent_step(task)
        return acted

    def _pulled_at(self, task: Task) -> float | None:
        if task.prefetch is None or not pull_id(task) or task.prefetch.node_id in self.dead:
            return None
        return task.prefetch.started_at + self.pull_seconds.get(self._image(task), 0.0)

    def _finish_pull(self, task: Task) -> bool:
        if self._image(task) in self.missing:
            return self.report_pull(task, TaskStatus(TaskState.REJECTED, err="image not found"))
        return self.report_pull(task, TaskStatus(TaskState.COMPLETE))

    def _name_volumes(self, task: Task) -> bool:
        revision = self.snapshot.revision_of(task)
        if revision is None or not task.keeps_volumes or task.status.named_volumes or task.state < TaskState.READY:
            return False
        template, declared = revision.task_template, self.image_volumes.get(self._image(task), ())
        main = container_names(template)[0]
        volumes = volumes_to_name(template, main, declared, service_name=revision.service_name, slot=task.slot)
        report = Report(task.node_id, task.id, replace(task.status, named_volumes=tuple(volumes)))
        return bool(volumes) and self.apply(fold(self.snapshot, [report], now=self.clock.now()).changes)

    def _agent_step(self, task: Task) -> bool:
        if self.has_websockets and task.is_draining_connections:
            return False
        if task.desired_state > TaskState.COMPLETE:
            return self._report(task, TaskState.SHUTDOWN)
        if task.state < TaskState.READY:
            if self._image(task) in self.missing:
                return self._report(task, TaskState.REJECTED, "image not found")
            return self._report(task, TaskState.READY)
        crashes_at = self._crashes_at(task)
        if crashes_at is not None and crashes_at <= self.clock.now():
            return self._report(task, TaskState.FAILED, "task: non-zero exit (2)")
        if task in self._at_work() and task.status.timestamp + WORK_SECONDS <= self.clock.now():
            return self._report(task, TaskState.COMPLETE)
        if task.desired_state >= TaskState.RUNNING and task.state < TaskState.RUNNING:
            image = self._image(task)
            if image in self.broken:
                return self._report(task, TaskState.FAILED, "task: non-zero exit (1)")
            if image in self.unwell:
                return task.state < TaskState.STARTING and self._report(task, TaskState.STARTING)
            return self._report(task, TaskState.RUNNING)
        return False

    def _image(self, task: Task) -> str:
        revision = self.snapshot.revision_of(task)
        assert revision is not None
        return revision.task_template.container_spec.image

    def _crashes_at(self, task: Task) -> float | None:
        if task.state is not TaskState.RUNNING or task.node_id in self.dead:
            return None
        seconds = self.crash_after.get(self._image(task))
        return None if seconds is None else task.status.timestamp + seconds

    def _at_work(self) -> list[Task]:
        """Tasks of jobs that are running and will complete."""
        return [
            task
            for task in self.snapshot.tasks()
            if task.desired_state is TaskState.COMPLETE
            and task.state is TaskState.RUNNING
            and task.node_id not in self.dead
        ]

    # -- writing

    def new_id(self) -> str:
        return next(self.ids)

    def apply(self, changes: "tuple[Change, ...] | list[Change]") -> bool:
        if changes:
            stamped = [
                Create(replace(c.object, created_at=self.clock.now())) if isinstance(c, Create) else c for c in changes
            ]
            self._commit(stamped)
        return bool(changes)

    def migrate(self) -> None:
        """Take the cluster for one of the previous format, and upgrade its last manager."""
        assert self.snapshot.cluster is not None
        self.apply([Update(replace(self.snapshot.cluster, format=PREVIOUS_FORMAT))])
        while self.apply(next_migration_write(self.snapshot)):
            pass

    def _commit(self, changes: list[Change]) -> None:
        self.snapshot = self.snapshot.with_changes(changes, version=self.snapshot.version + 1)

    def _report(self, task: Task, state: TaskState, err: str = "") -> bool:
        now = self.clock.now()
        running_at = now if state is TaskState.RUNNING else task.status.running_at
        status = TaskStatus(state=state, timestamp=now, err=err, running_at=running_at)
        status = replace(status, named_volumes=task.status.named_volumes)
        return self.apply([Update(replace(task, status=status))])

    def set_state(self, node_id: str, state: NodeState) -> None:
        self.apply([Update(self.in_state(node_id, state))])

    def in_state(self, node_id: str, state: NodeState) -> Node:
        node = self.snapshot.node(node_id)
        assert node is not None
        return replace(node, status=replace(node.status, state=state, changed_at=self.clock.now()))
