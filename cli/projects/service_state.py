"""Classify a deployed service before `up` changes it, and decide whether a failure is undone (pure)."""

import math
from collections.abc import Collection, Mapping

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.progress.convergence import Convergence, Goal, Observation, Timers, evaluate
from pyswarm.common.rules.task_waits import current_update_config
from pyswarm.proto.model.objects import Service, UpdateStatus
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec
from pyswarm.proto.model.states import TaskState, UpdateState


class ServiceState(Struct, frozen=True):
    """`goal` is what to wait for after the next request.

    `is_settled` means that it has converged, and `is_working` that at least one task serves or has completed.
    `has_stopped` means that it failed and is not restarted. `has_unfinished_update` means that a deploy is still being
    rolled out, or has failed and was not undone. `was_rolled_back` means that its last update was reverted.
    """

    goal: Goal
    is_settled: bool
    is_working: bool
    is_running: bool
    has_completed: bool
    has_stopped: bool
    has_unfinished_update: bool
    was_rolled_back: bool


def state_of(observation: Observation, *, now: float) -> ServiceState:
    """`now` is the time of day."""
    service = observation.service
    assert service is not None
    goal = Goal(service.id, service.spec.name, service.update_status)
    progress = evaluate(goal, observation, Timers(stable_since=-math.inf), 0.0).progress
    has_converged = progress.outcome is Convergence.CONVERGED
    is_unstable = _has_just_restarted(service, observation, now)
    is_updating = service.update_status.state is UpdateState.UPDATING
    is_settled = has_converged and not (progress.warning or is_updating or is_unstable)
    is_paused = service.update_status.state is UpdateState.PAUSED and not is_settled
    has_live_task = any(task.is_live and task.is_wanted for task in observation.tasks)
    is_running = any(task.is_live and task.state is TaskState.RUNNING for task in observation.tasks)
    has_failed = progress.outcome is Convergence.FAILED and service.hold is None
    return ServiceState(
        replace(
            goal,
            # An update in progress is followed like a new one.
            baseline=UpdateStatus() if is_updating else service.update_status,
            previously_ended_ids=frozenset(task.id for task in observation.tasks if task.state.is_terminal),
        ),
        is_settled=is_settled,
        is_working=(has_converged or is_running) and not (progress.warning or is_unstable),
        is_running=is_running,
        has_completed=has_converged and not has_live_task and service.spec.schedule is None,
        has_stopped=has_failed and not has_live_task,
        has_unfinished_update=(is_updating or is_paused) and not _was_only_restarted(service),
        was_rolled_back=service.update_status.state in (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED),
    )


def should_undo(failed: ServiceState | None, *, is_changed: bool, is_recorded: bool, has_new_tasks: bool) -> bool:
    """Whether to restore an existing stack's previous deployment after one of its services has failed.

    `failed` is that service's state before the deploy, or None if it is new. `is_changed` says that the deploy changed
    it, `has_new_tasks` that its tasks got another spec, and `is_recorded` that the stack got a new deployment.
    """
    # This completes an interrupted `up`. The managers may have rolled the failed service back, but not the others.
    if failed is not None and (failed.has_unfinished_update or (failed.was_rolled_back and has_new_tasks)):
        return True
    # Going back does not help a service that did not work before, and would block a fix of the other services.
    return is_recorded and (failed is None or (failed.is_working and is_changed))


def were_rolled_back(
    names: Collection[str], *, before: Mapping[str, ServiceState], after: Mapping[str, ServiceState]
) -> bool:
    """Whether the managers have reverted an update of each of these services that was under way `before`."""
    return all(
        name in before and name in after and before[name].has_unfinished_update and after[name].was_rolled_back
        for name in names
    )


def _has_just_restarted(service: Service, observation: Observation, now: float) -> bool:
    """Whether a task runs, but replaces a failed one and has not yet outlasted the monitor period."""
    tasks = [task for task in observation.tasks if task.spec_version == service.spec_version]
    since = now - current_update_config(service).monitor_seconds
    is_young = any(task.state is TaskState.RUNNING and task.status.timestamp > since for task in tasks)
    return is_young and any(task.state.is_failure for task in tasks)


def _was_only_restarted(service: Service) -> bool:
    """Whether the last update was forced, and so belongs to no deployment."""

    def template(spec: ServiceSpec) -> TaskSpec:
        return replace(spec.task_template, force_update=0)

    return service.previous_spec is None or template(service.previous_spec) == template(service.spec)
