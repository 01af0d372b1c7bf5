"""The predicates for services (pure).

The facts come from the service's assessment, and so from the stored tasks: every leader sees the same crash loop. Only
the tasks of the current spec count as failures, so the alert ends as soon as a corrected version runs.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from itertools import chain
from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import (
    OOM_KILLS_MAX,
    ROLLBACK_SECONDS,
    Subject,
    new_alert,
)
from pyswarm.common.rules.storage.layer_usage import describe_layer, fullest
from pyswarm.common.rules.tasks.failure_remedy import failure_remedy
from pyswarm.common.rules.tasks.health import Assessment, describe_missed_run, last_ended_run
from pyswarm.common.rules.tasks.task_waits import task_error
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.health.counts import service_counts
from pyswarm.manager.core.tasks.constraints import satisfies
from pyswarm.manager.core.tasks.node_reboots import rebooting_node_ids
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.alerts.counter_window import CounterWindow
from pyswarm.manager.features.alerts.predicates.findings import (
    PROXY_DOWN_KEY,
    Findings,
    Unknown,
    node_down_key,
    route_down_key,
)
from pyswarm.manager.features.usage.summary import ServiceSummary
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert, alert_key
from pyswarm.proto.model.attempts import TaskExit
from pyswarm.proto.model.health import FAILURES_MAX, HealthReason, HealthState
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.spec import containers_of
from pyswarm.proto.model.states import UpdateState
from pyswarm.proto.v1 import metrics_pb2 as pb

PROGRESS_SECONDS: Final = 300.0
"""An update that has started a task within this time is not stuck, so its missing replicas are no problem."""

_LAYER_FULL: Final = "PyswarmWritableLayerFull"

_VALUE_LENGTH_MIN: Final = 6
"""Shorter values of variables, such as `1` or `true`, also occur in unrelated errors."""

_OUTPUT_PREFIXES: Final = tuple(
    code.sentence.removesuffix("{output}").rpartition("}")[2] for code in ReasonCode if "output" in code.parameters
)
"""What precedes the output of a health check, also where an update's or a run's message quotes it."""


def service_alerts(
    snapshot: Snapshot,
    metrics: pb.ClusterMetrics,
    *,
    failures: CounterWindow[str],
    fatal_oom_kills: CounterWindow[str],
    survived_oom_kills: CounterWindow[str],
    firing: Collection[str],
    now: float,
) -> Findings:
    """The windows are keyed by service id. `firing` has the keys of the alerts that were already due."""
    assessor = Assessor(snapshot, now=now)
    history_limit = snapshot.cluster.spec.task_history_retention_limit if snapshot.cluster else -1
    # With a short history, the reaper deletes the failed tasks before there are enough of them.
    uncounted = failures.increase if 0 <= history_limit <= FAILURES_MAX else Counter()
    uncounted_kills = fatal_oom_kills.increase if 0 <= history_limit <= OOM_KILLS_MAX else Counter()
    for row in metrics.services:
        service = snapshot.service(row.id)
        assert service is not None, "the metrics are of this snapshot"
        if service.is_stopped or service.spec.task_template.one_off is not None:
            continue
        assessment = yield from assessor.assess_in_steps(service, desired=service_counts(snapshot, service).desired)
        failure_count = max(len(assessment.recent_failures), uncounted[service.id])
        is_failing = _is_failing(service, assessment, failure_count, firing)
        if is_failing:
            yield _failure_alert(service, assessment)
        yield from _memory_alerts(service, assessment, uncounted_kills[service.id], survived_oom_kills, firing)
        yield from _replica_alerts(snapshot, service, assessment, is_failing, now)
        yield from _operation_alerts(service, row, assessment, now)
        yield None


def full_layer_alerts(snapshot: Snapshot, metrics: pb.ClusterMetrics, usage: Mapping[str, ServiceSummary]) -> Findings:
    """The samples show the tasks that keep running, and the store those that have failed, sampled or not."""
    for row in metrics.services:
        service, tasks = snapshot.service(row.id), usage.get(row.id)
        layer = fullest(tasks.layers.values()) if tasks else None
        if service is None or service.spec.task_template.one_off is not None:
            continue
        if layer is not None and layer.is_full:
            yield service_alert(_LAYER_FULL, service, cause=f"it holds {describe_layer(layer)}")
        elif row.has_layer_failures:
            yield service_alert(_LAYER_FULL, service, cause="the task has failed")
        else:
            yield Unknown(_LAYER_FULL, service.id) if tasks and tasks.missing else None


def absent_node_key(snapshot: Snapshot, service: Service, assessment: Assessment) -> str:
    """Return the `caused_by` of a lost or rebooting node that had the last task of a missing replica, or ""."""
    node_ids = {slot.node_id for slot in assessment.slots if slot.node_id and not slot.is_filled}
    rebooting_ids = rebooting_node_ids(snapshot)
    if assessment.health.reason == HealthReason.NO_MATCHING_NODE:  # a drain removes a global service's tasks
        constraints = service.spec.task_template.placement.constraints
        node_ids = {id for id in rebooting_ids if (node := snapshot.node(id)) and satisfies(node, constraints)}
    absent_ids = [id for id in node_ids if id in rebooting_ids or ((node := snapshot.node(id)) and is_lost(node))]
    return node_down_key(min(absent_ids)) if absent_ids else ""


def _is_failing(service: Service, assessment: Assessment, failure_count: int, firing: Collection[str]) -> bool:
    # A long back-off leaves few failures in the window, so the alert ends only when there are none.
    has_failed = assessment.failed or _last_failures(assessment)
    is_unrecovered = failure_count or (has_failed and (assessment.health.missing or assessment.is_restarting))
    was_failing = alert_key("PyswarmTasksFailing", service.id) in firing
    return failure_count > FAILURES_MAX or (was_failing and bool(is_unrecovered))


def _failure_alert(service: Service, assessment: Assessment) -> Alert:
    cause = _last_error(assessment.failed) or next((exit.cause for exit in _last_failures(assessment)), "")
    is_scheduled = service.spec.schedule is not None
    caused_by = alert_key("PyswarmCronRunFailed", service.id) if is_scheduled else route_down_key(service.id)
    alert = _by_outage(service_alert("PyswarmTasksFailing", service, cause=cause), service, assessment)
    return replace(alert, caused_by=caused_by, remedy=failure_remedy(service, assessment.failed))


def _by_outage(alert: Alert, service: Service, assessment: Assessment) -> Alert:
    """Make an alert critical if the service has no replica that lasts."""
    has_replica = bool(assessment.steady) or any(slot.is_filled for slot in assessment.slots)
    is_failing = assessment.health.state in (HealthState.DOWN, HealthState.CRASH_LOOP)
    is_down = is_failing and not has_replica and not service.spec.mode.is_job
    return replace(alert, severity="critical") if is_down else alert


def _last_failures(assessment: Assessment) -> list[TaskExit]:
    """Return the failures from which slots have yet to recover. Their tasks may have left the history."""
    exits = (slot.restarts.last for slot in assessment.slots)
    return [exit for exit in exits if exit is not None and exit.state.is_failure]


def _memory_alerts(
    service: Service,
    assessment: Assessment,
    fatal_kills_min: int,
    survived_oom_kills: CounterWindow[str],
    firing: Collection[str],
) -> Findings:
    failing_key = alert_key("PyswarmTasksFailing", service.id)
    containers = filter(None, (task.status.container_status for task in assessment.recent_failures))
    fatal_kills = max(sum(container.oom_killed for container in containers), fatal_kills_min)
    oom_kills = fatal_kills + survived_oom_kills.increase[service.id]
    if oom_kills > OOM_KILLS_MAX or (oom_kills and alert_key("PyswarmOutOfMemory", service.id) in firing):
        yield replace(service_alert("PyswarmOutOfMemory", service), caused_by=failing_key)
    elif not survived_oom_kills.is_full and not assessment.failed:
        yield Unknown("PyswarmOutOfMemory", service.id)


def _replica_alerts(
    snapshot: Snapshot, service: Service, assessment: Assessment, is_failing: bool, now: float
) -> Findings:
    health = assessment.health
    is_updating = service.update_status.state.is_in_progress
    tasks = chain(assessment.steady, (task for slot in assessment.slots for task in slot.live))
    is_progressing = is_updating and any(now - task.status.running_at < PROGRESS_SECONDS for task in tasks)
    caused_by = alert_key("PyswarmTasksFailing", service.id) if is_failing else route_down_key(service.id)
    if health.missing and not is_progressing:
        cause = health.cause or health.message
        alert = service_alert("PyswarmReplicasMissing", service, cause=cause, value=str(health.missing))
        alert = _by_outage(alert, service, assessment)
        is_proxy_down = service.spec.name == PROXY_NAME and not snapshot.running_of_service(service.id)
        node_key = absent_node_key(snapshot, service, assessment)
        yield replace(alert, caused_by=node_key or (PROXY_DOWN_KEY if is_proxy_down else caused_by))
    elif health.missing or assessment.is_restarting:
        yield Unknown("PyswarmReplicasMissing", service.id)

    if (problem := assessment.port_problem) and not is_progressing:
        alert = service_alert("PyswarmPortNotServed", service, cause=problem.message)
        yield replace(alert, remedy=problem.remedy, caused_by=caused_by)
    elif problem or assessment.is_restarting:
        yield Unknown("PyswarmPortNotServed", service.id)


def _last_error(failed: Iterable[Task]) -> str:
    last = max(failed, key=lambda task: task.status.timestamp, default=None)
    return "" if last is None else task_error(last)


def _operation_alerts(service: Service, row: pb.ServiceMetrics, assessment: Assessment, now: float) -> Findings:
    update = service.update_status
    if row.is_update_paused:
        alert = service_alert("PyswarmUpdatePaused", service, cause=update.message)
        yield replace(alert, caused_by=alert_key("PyswarmTasksFailing", service.id))
    if row.HasField("rolled_back_at") and now - row.rolled_back_at < ROLLBACK_SECONDS:
        # The message has the cause only until the rollback is complete.
        message = update.message if update.state is UpdateState.ROLLBACK_STARTED else ""
        cause = _last_error(t for t in assessment.failed if t.spec_version == service.spec_version - 1) or message
        yield service_alert("PyswarmUpdateRolledBack", service, cause=cause, since=row.rolled_back_at)
    if row.is_cron_run_failed and (missed := describe_missed_run(service)):
        yield service_alert("PyswarmCronRunFailed", service, cause=missed, since=service.cron.last_at)
    elif row.is_cron_run_failed and (run := last_ended_run(service)) is not None:
        cause = _last_error(task for task in assessment.failed if task.job_iteration == run.iteration) or run.message
        yield service_alert("PyswarmCronRunFailed", service, cause=cause, since=run.ended_at)
    elif service.spec.schedule is not None and not row.HasField("is_cron_run_failed"):
        yield Unknown("PyswarmCronRunFailed", service.id)
    if row.is_autoscale_at_max:
        yield service_alert("PyswarmAutoscalerAtMaximum", service)


def service_alert(rule: str, service: Service, *, cause: str = "", since: float = 0.0, **fields: str) -> Alert:
    subject = Subject("service", service.id, service.spec.name, service.stack)
    return new_alert(rule, subject, cause=without_secrets(cause, service), since=since, service=subject.name, **fields)


def without_secrets(error: str, service: Service) -> str:
    """Remove a health check's output and the values of the service's variables: alerts leave the cluster."""
    for prefix in _OUTPUT_PREFIXES:
        if prefix in error:
            error = error.partition(prefix)[0] + prefix + "(hidden)"
    specs = filter(None, (service.spec, service.previous_spec)) if error else ()
    variables = (variable for spec in specs for c in containers_of(spec.task_template) for variable in c.env)
    for value in sorted({variable.partition("=")[2] for variable in variables}, key=len, reverse=True):
        if len(value) >= _VALUE_LENGTH_MIN:
            error = error.replace(value, "(hidden)")
    return error
