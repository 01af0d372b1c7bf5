"""Which version of each service has worked, and the rules for the version and the end of a replica's tasks."""

from collections import Counter
from dataclasses import dataclass, field

from lib.cluster_sim.agent import MISSING
from lib.cluster_sim.replicas.model import (
    Replica,
    Verdicts,
    name_of,
    placed_tasks,
    replica_of,
    tasks_of,
    template_of,
    written_tasks,
)
from lib.cluster_sim.replicas.specs import works

from pyswarm.common.rules.tasks.slot_health import CRASH_LOOP_EXITS
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.spec import ReplicatedMode, TaskSpec
from pyswarm.proto.model.states import FailureAction, TaskState, UpdateState

PAUSED = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
COMPLETED = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


@dataclass
class _Rollout:
    """The rollout of one spec version. `fallback` is the last earlier version that worked."""

    service: Service
    fallback: TaskSpec | None = None
    reached: list[tuple[Replica, TaskSpec]] = field(default_factory=list)
    """What has been placed since the last complete rollout, unless its image is missing."""
    first_ran_at: float | None = None
    written_at: float = 0.0
    was_paused: bool = False

    @property
    def is_complete(self) -> bool:
        return self.service.spec_version == 1 or self.service.update_status.state in COMPLETED

    @property
    def working(self) -> TaskSpec | None:
        if not self.is_complete:
            return self.fallback
        template = self.service.spec.task_template
        return template if works(template) and self.first_ran_at is not None else None


class VersionModel:
    def __init__(self, verdicts: Verdicts) -> None:
        self._verdicts = verdicts
        self._rollouts: dict[str, _Rollout] = {}
        self._failures: Counter[tuple[Replica, int]] = Counter()
        """By replica and spec version."""

    def committed(self, commit: Commit, now: float) -> None:
        snapshot = commit.snapshot
        for old, task in written_tasks(commit):
            if old is None:
                self._check_version(snapshot, task, now)
            elif old.state is not task.state:
                self._note_state(task)
        for task in placed_tasks(commit):
            template = template_of(snapshot, task)
            if MISSING not in template.container_spec.image:
                self._rollouts[task.service_id].reached.append((replica_of(task), template))
        for event in commit.events:
            if isinstance(event.object, Service):
                self._note_service(snapshot, event.object)
                self._rollouts[event.object.id].written_at = now

    def has_fallback(self, service: Service) -> bool:
        rollout = self._rollouts[service.id]
        return rollout.fallback is not None and not rollout.is_complete and not service.spec.mode.is_job

    def may_give_up(self, service: Service, replica: Replica) -> bool:
        attempts = service.spec.task_template.restart_policy.max_attempts
        return any(0 < attempts < count for (other, _), count in self._failures.items() if other == replica)

    def _note_service(self, snapshot: Snapshot, service: Service) -> None:
        rollout = self._rollouts.setdefault(service.id, _Rollout(service))
        template = service.spec.task_template
        has_new_data = template.container_spec.mounts and any(placed == template for _, placed in rollout.reached)
        outlasts_replicas = service.update_status.state in PAUSED and not has_new_data
        if service.spec.mode.replicated == ReplicatedMode(0) and not outlasts_replicas:
            self._rollouts[service.id] = _Rollout(service)  # with no replica, there is nothing left to update
        elif service.spec_version == rollout.service.spec_version:
            rollout.service = service
            rollout.was_paused |= service.update_status.state in PAUSED
        elif rollout.is_complete and rollout.working is not None and self._is_crash_looping(snapshot, service):
            self._verdicts.excuse("the versions of an update that began while every replica was in a crash loop")
            self._rollouts[service.id] = _Rollout(service)
        else:
            reached = [] if rollout.is_complete else rollout.reached
            self._rollouts[service.id] = _Rollout(service, rollout.working, reached)

    def _is_crash_looping(self, snapshot: Snapshot, service: Service) -> bool:
        """The managers cannot tell injected crashes from those of a bad version."""
        tasks = snapshot.tasks_of_service(service.id)
        if any(task.is_live and task.state is TaskState.RUNNING for task in tasks):
            return False
        versions = {replica_of(task): task.spec_version for task in tasks if task.node_id}
        return bool(versions) and all(self._failures[key] >= CRASH_LOOP_EXITS for key in versions.items())

    def _has_given_up_canary(self, service: Service) -> bool:
        attempts, reached = service.spec.task_template.restart_policy.max_attempts, self._rollouts[service.id].reached
        return any(0 < attempts < self._failures[replica, service.spec_version] for replica, _ in reached)

    def _note_state(self, task: Task) -> None:
        self._failures[replica_of(task), task.spec_version] += task.state.is_failure
        rollout = self._rollouts[task.service_id]
        if task.spec_version != rollout.service.spec_version:
            return
        if task.state is TaskState.RUNNING and rollout.first_ran_at is None:
            rollout.first_ran_at = task.status.timestamp

    def _check_version(self, snapshot: Snapshot, task: Task, now: float) -> None:
        rollout = self._rollouts[task.service_id]
        service, template = rollout.service, template_of(snapshot, task)
        if not self.has_fallback(service):
            return
        if task.created_at < rollout.written_at:
            self._verdicts.excuse("the version of a task whose commit a command has overtaken")
            return
        if template != rollout.fallback and (replica_of(task), template) in rollout.reached:
            if template == service.spec.task_template:
                return
            if template.container_spec.mounts:
                self._verdicts.excuse("a replica with data keeps the version of an earlier, unfinished update")
                return

        violation = f"{name_of(snapshot, task)} gets version {task.spec_version}, {template.container_spec.image}"
        is_paused = service.update_status.state in PAUSED
        if is_paused and _is_retry_beside_old_task(snapshot, service, task):
            self._verdicts.excuse("the failure action `retry` goes on beside the old task during a pause")
        elif is_paused:
            self._verdicts.check("a paused update leaves the working version", template == rollout.fallback, violation)
        elif _watches_canary(rollout, now) and rollout.was_paused and self._has_given_up_canary(service):
            self._verdicts.excuse("the user has resumed an update past a canary that was given up")
        elif _watches_canary(rollout, now):
            live = (other for other in snapshot.tasks_of_service(service.id) if other.is_live)
            canaries = {replica_of(other) for other in live if other.spec_version == service.spec_version}
            is_canary = canaries == {replica_of(task)}
            self._verdicts.check("only the canary is updated", is_canary or template == rollout.fallback, violation)


def _is_retry_beside_old_task(snapshot: Snapshot, service: Service, task: Task) -> bool:
    live = (other for other in tasks_of(snapshot, replica_of(task)) if other.is_live)
    has_old_task = any(other.spec_version < task.spec_version for other in live)
    return has_old_task and service.spec.update_config.failure_action is FailureAction.RETRY


def _watches_canary(rollout: _Rollout, now: float) -> bool:
    config = rollout.service.spec.update_config
    is_updating = rollout.service.update_status.state in (UpdateState.UNSET, UpdateState.UPDATING)
    may_be_proven = rollout.first_ran_at is not None and rollout.first_ran_at + config.monitor_seconds <= now
    return bool(config.canary) and is_updating and not may_be_proven
