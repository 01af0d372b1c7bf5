"""Compute the cluster, node and service metrics from a snapshot, in small steps (pure).

The caller yields to the event loop between steps, so that 150,000 tasks do not delay heartbeats.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from itertools import chain, islice
from operator import attrgetter
from typing import Final

from pyswarm.common.rules.storage.layer_usage import failed_with_full_layer
from pyswarm.common.rules.tasks.health import Assessment, describe_missed_run, last_ended_run
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.health.counts import ReplicaCounts, service_counts
from pyswarm.manager.features.metrics.cron_runs import overdue_run
from pyswarm.manager.features.metrics.outcomes import Outcomes
from pyswarm.manager.features.usage.summary import Steps
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.health import FAILURE_WINDOW_SECONDS
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.states import JobState, NodeState, TaskState, UpdateState
from pyswarm.proto.v1 import metrics_pb2 as pb

TASKS_PER_STEP: Final = 2_000
"""Counting this many tasks takes about a millisecond."""

STOPPING: Final = "stopping"
"""The label of a task that must stop but has not reported its end. On a lost node, its state remains running."""

NODE_STATES: Final[Mapping[NodeState, str]] = {
    state: state.name.lower() for state in NodeState if state is not NodeState.UNSET
}
TASK_STATES: Final = (*(state.name.lower() for state in TaskState if state is not TaskState.REMOVE), STOPPING)

_TASK_KEY: Final = attrgetter("service_id", "status.state", "desired_state")


def fill_cluster_metrics(
    metrics: pb.ClusterMetrics,
    snapshot: Snapshot,
    *,
    rights: Rights,
    outcomes: Outcomes,
    certificate_expiry: Callable[[str], float | None],
    now: float,
) -> Steps[None]:
    """Add the rows and counts to `metrics`, yielding after each step. `certificate_expiry` takes a node's id."""
    nodes_by_state = Counter(dict.fromkeys(NODE_STATES.values(), 0))
    for node in snapshot.nodes():
        nodes_by_state[NODE_STATES.get(node.status.state, "unknown")] += 1
        metrics.nodes.add(
            id=node.id,
            hostname=node.description.hostname,
            is_ready=node.status.state is NodeState.READY,
            certificate_expires_at=certificate_expiry(node.id),
        )
        yield
    metrics.nodes_by_state.update(nodes_by_state)

    tally: Counter[tuple[str, TaskState, TaskState]] = Counter()
    remaining = iter(snapshot.tasks_unordered())
    while batch := list(islice(remaining, TASKS_PER_STEP)):
        tally.update(map(_TASK_KEY, batch))
        yield
    by_service: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for (service_id, state, desired_state), count in tally.items():
        is_stopping = desired_state > TaskState.COMPLETE and not state.is_terminal
        by_service[service_id][STOPPING if is_stopping else state.name.lower()] += count
        yield

    tasks_by_state, assessor = Counter(dict.fromkeys(TASK_STATES, 0)), Assessor(snapshot, now=now)
    for service in snapshot.services():
        if rights.can_see(service):
            tasks_by_state.update(by_service[service.id])
            counts = service_counts(snapshot, service)
            assessment = yield from assessor.assess_in_steps(service, desired=counts.desired)
            metrics.services.append(_service_row(service, counts, assessment, by_service[service.id], outcomes, now))
        yield
    metrics.tasks_by_state.update(tasks_by_state)


def _service_row(
    service: Service,
    counts: ReplicaCounts,
    assessment: Assessment,
    tasks_by_state: Mapping[str, int],
    outcomes: Outcomes,
    now: float,
) -> pb.ServiceMetrics:
    health, problem, autoscale = assessment.health, assessment.port_problem, service.spec.autoscale
    return pb.ServiceMetrics(
        id=service.id,
        name=service.spec.name,
        stack=service.stack,
        state=health.state,
        reason=health.reason,
        # A job's count already leaves out what has completed.
        replicas_desired=max(0, counts.desired - (0 if service.spec.mode.is_job else health.completed)),
        replicas_running=counts.running,
        replicas_missing=health.missing,
        tasks_pending=tasks_by_state.get("new", 0) + tasks_by_state.get("pending", 0),
        task_failures=outcomes.failures[service.id],
        oom_killed_tasks=outcomes.oom_kills[service.id],
        has_layer_failures=_has_layer_failures(service, assessment, now),
        is_update_paused=service.update_status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED),
        is_autoscale_at_max=None if autoscale is None else counts.desired >= autoscale.max_replicas,
        job_succeeded_at=outcomes.succeeded_at(service),
        tasks_not_serving=problem.not_serving if problem else 0,
        port_problem=problem.text if problem else "",
        rolled_back_at=_rolled_back_at(service),
        cron_run_overdue_at=overdue.at if (overdue := overdue_run(service)) else None,
        is_cron_run_failed=_is_cron_run_failed(service),
    )


def _has_layer_failures(service: Service, assessment: Assessment, now: float) -> bool:
    """A task that has left the history counts through its successor."""
    if any(map(failed_with_full_layer, assessment.recent_failures)):
        return True
    tasks = chain(assessment.steady, (slot.task for slot in assessment.slots))
    exits = filter(None, (task.earlier.tracker.last_exit for task in tasks if task.earlier is not None))
    failures = (exit for exit in exits if exit.layer_full and exit.state.is_failure)
    since = now - FAILURE_WINDOW_SECONDS
    return any(exit.spec_version == service.spec_version and exit.ended_at > since for exit in failures)


def _rolled_back_at(service: Service) -> float | None:
    """Only an automatic rollback leaves no previous spec, and the next change of the service sets one again."""
    status = service.update_status
    is_rollback = status.state in (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED)
    return status.started_at if is_rollback and service.previous_spec is None else None


def _is_cron_run_failed(service: Service) -> bool | None:
    if service.spec.schedule is None:
        return None
    if service.spec.schedule.suspended or service.is_stopped:
        return False
    if describe_missed_run(service):
        return True
    run = last_ended_run(service)
    return None if run is None else run.state is JobState.FAILED
