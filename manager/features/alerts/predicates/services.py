"""The predicates for services (pure).

Failures are counted from the stored tasks, so every leader sees the same crash loop. Only the tasks of the current
spec count, so the alert ends as soon as a corrected version runs.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import (
    FAILURES_MAX,
    OOM_KILLS_MAX,
    ROLLBACK_SECONDS,
    WINDOW_SECONDS,
    Subject,
    new_alert,
)
from pyswarm.common.docker_api.cluster.task_json import task_error
from pyswarm.manager.core.tasks.node_reboots import rebooting_node_ids
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.alerts.counter_window import CounterWindow
from pyswarm.manager.features.alerts.predicates.findings import PROXY_DOWN_KEY, Findings, Unknown, node_down_key
from pyswarm.manager.features.metrics.figures import last_ended_run
from pyswarm.manager.features.usage.summary import TASKS_PER_STEP, Steps
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert, alert_key
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.spec import containers_of
from pyswarm.proto.model.states import TaskState, UpdateState
from pyswarm.proto.v1 import metrics_pb2 as pb

STABLE_SECONDS: Final = 30.0
"""How long a restarted task must run before its service counts as recovered."""

PROGRESS_SECONDS: Final = 300.0
"""An update that has started a task within this time is not stuck, so its missing replicas are no problem."""

_VALUE_LENGTH_MIN: Final = 6
"""Shorter values of variables, such as `1` or `true`, also occur in unrelated errors."""

_OUTPUT_PREFIXES: Final = tuple(
    code.sentence.removesuffix("{output}").rpartition("}")[2] for code in ReasonCode if "output" in code.parameters
)
"""What precedes the output of a health check, also where an update's or a run's message quotes it."""

_FAILURES: Final = frozenset(state for state in TaskState if state.is_failure)
_RUNNING: Final = TaskState.RUNNING


@dataclass(slots=True)
class _TaskFacts:
    failures: int = 0
    """Of the current spec and run, within the window. So is `oom_kills`."""
    oom_kills: int = 0
    last_failure: Task | None = None
    """Of any spec and age."""
    last_rolled_back: Task | None = None
    """The last failed task of the spec before the current one."""
    waiting: Task | None = None
    last_started_at: float = 0.0
    is_restarting: bool = False
    absent_node_id: str = ""
    """A lost or rebooting node that had the last task of a slot."""


def service_alerts(
    snapshot: Snapshot,
    metrics: pb.ClusterMetrics,
    *,
    failures: CounterWindow[str],
    survived_oom_kills: CounterWindow[str],
    firing: Collection[str],
    now: float,
) -> Findings:
    """The windows are keyed by service id. `firing` has the keys of the alerts that were already due."""
    absent_node_ids = {node.id for node in snapshot.tables.of("node").values() if is_lost(node)}
    absent_node_ids.update(rebooting_node_ids(snapshot))
    history_limit = snapshot.cluster.spec.task_history_retention_limit if snapshot.cluster else -1
    uncounted = failures.increase if 0 <= history_limit <= FAILURES_MAX else Counter()
    for row in metrics.services:
        service = snapshot.service(row.id)
        assert service is not None, "the metrics are of this snapshot"
        facts = yield from _task_facts(snapshot, service, now)
        if absent_node_ids and row.replicas_running < row.replicas_desired:
            facts.absent_node_id = yield from _absent_node(snapshot, service, absent_node_ids)
        # With a short history, the reaper deletes the failed tasks before there are enough of them.
        facts.failures = max(facts.failures, uncounted[service.id])
        facts.oom_kills += survived_oom_kills.increase[service.id]
        yield from _task_alerts(service, row, facts, firing, now)
        yield from _operation_alerts(service, row, facts, now)
        if not survived_oom_kills.is_full and not facts.last_failure:
            yield Unknown("PyswarmOutOfMemory", service.id)
        yield None


def _task_facts(snapshot: Snapshot, service: Service, now: float) -> Steps[_TaskFacts]:
    facts = _TaskFacts()
    for batch in _task_batches(snapshot, service):
        for task in batch:
            status = task.status
            if status.state is _RUNNING and task.is_wanted:
                facts.last_started_at = max(facts.last_started_at, status.running_at)
                if task.attempt and now - status.running_at < STABLE_SECONDS:
                    facts.is_restarting = True
            elif status.state in _FAILURES:
                _add_failure(facts, service, task, now)
            elif task.is_live and (facts.waiting is None or status.err):
                facts.waiting = task
        yield
    return facts


def _absent_node(snapshot: Snapshot, service: Service, absent_node_ids: Collection[str]) -> Steps[str]:
    """Tasks without a slot are skipped: a global service does not miss the task of a lost node."""
    last_by_slot: dict[int, Task] = {}
    for batch in _task_batches(snapshot, service):
        for task in batch:
            if task.slot and task.node_id and task.attempt >= last_by_slot.get(task.slot, task).attempt:
                last_by_slot[task.slot] = task
        yield
    return min((task.node_id for task in last_by_slot.values() if task.node_id in absent_node_ids), default="")


def _task_batches(snapshot: Snapshot, service: Service) -> Iterator[list[Task]]:
    tasks, ids = snapshot.tables.of("task"), iter(snapshot.ids_by(Task, "service", service.id))
    while batch := [tasks[id] for id in islice(ids, TASKS_PER_STEP)]:
        yield batch


def _add_failure(facts: _TaskFacts, service: Service, task: Task, now: float) -> None:
    facts.last_failure = _later(facts.last_failure, task)
    if task.spec_version == service.spec_version - 1:
        facts.last_rolled_back = _later(facts.last_rolled_back, task)
    is_current = (task.spec_version, task.job_iteration) == (service.spec_version, service.job_status.iteration)
    if is_current and task.status.timestamp > now - WINDOW_SECONDS:
        facts.failures += 1
        facts.oom_kills += task.status.container_status is not None and task.status.container_status.oom_killed


def _later(first: Task | None, second: Task) -> Task:
    return second if first is None or second.status.timestamp > first.status.timestamp else first


def _task_alerts(
    service: Service, row: pb.ServiceMetrics, facts: _TaskFacts, firing: Collection[str], now: float
) -> Findings:
    missing, failing_key = row.replicas_desired - row.replicas_running, alert_key("PyswarmTasksFailing", service.id)
    last_error = task_error(facts.last_failure) if facts.last_failure else ""
    # A long back-off leaves few failures in the window, so the alert ends only when there are none.
    is_unrecovered = facts.failures or (facts.last_failure and (missing > 0 or facts.is_restarting))
    if facts.failures > FAILURES_MAX or (failing_key in firing and is_unrecovered):
        alert = _service_alert("PyswarmTasksFailing", service, cause=last_error)
        yield replace(alert, caused_by=alert_key("PyswarmCronRunFailed", service.id))
    if facts.oom_kills > OOM_KILLS_MAX or (facts.oom_kills and alert_key("PyswarmOutOfMemory", service.id) in firing):
        yield replace(_service_alert("PyswarmOutOfMemory", service), caused_by=failing_key)

    is_updating = service.update_status.state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
    is_progressing = is_updating and now - facts.last_started_at < PROGRESS_SECONDS
    if missing > 0 and not is_progressing:
        cause = service.hold.why if service.hold else _why_missing(facts.waiting, last_error, facts.failures)
        alert = _service_alert("PyswarmReplicasMissing", service, cause=cause, value=str(missing))
        is_proxy_down = service.spec.name == PROXY_NAME and not row.replicas_running
        caused_by = PROXY_DOWN_KEY if is_proxy_down else failing_key
        yield replace(alert, caused_by=node_down_key(facts.absent_node_id) if facts.absent_node_id else caused_by)
    elif missing > 0 or facts.is_restarting:
        yield Unknown("PyswarmReplicasMissing", service.id)

    if row.tasks_not_serving and not is_progressing:
        cause, _, remedy = row.port_problem.partition("\n")
        alert = _service_alert("PyswarmPortNotServed", service, cause=cause)
        yield replace(alert, remedy=remedy, caused_by=failing_key)
    elif row.tasks_not_serving or facts.is_restarting:
        yield Unknown("PyswarmPortNotServed", service.id)


def _why_missing(waiting: Task | None, last_error: str, recent_failures: int) -> str:
    if waiting is None:
        return last_error
    return waiting.status.err or (last_error if recent_failures else waiting.status.message)


def _operation_alerts(
    service: Service, row: pb.ServiceMetrics, facts: _TaskFacts, now: float
) -> Iterator[Alert | Unknown]:
    update = service.update_status
    if row.is_update_paused:
        alert = _service_alert("PyswarmUpdatePaused", service, cause=update.message)
        yield replace(alert, caused_by=alert_key("PyswarmTasksFailing", service.id))
    if row.HasField("rolled_back_at") and now - row.rolled_back_at < ROLLBACK_SECONDS:
        # The message has the cause only until the rollback is complete.
        message = update.message if update.state is UpdateState.ROLLBACK_STARTED else ""
        cause = task_error(facts.last_rolled_back) if facts.last_rolled_back else message
        yield _service_alert("PyswarmUpdateRolledBack", service, cause=cause, since=row.rolled_back_at)
    if row.is_cron_run_failed and (run := last_ended_run(service)) is not None:
        task = facts.last_failure
        cause = task_error(task) if task is not None and task.job_iteration == run.iteration else run.message
        yield _service_alert("PyswarmCronRunFailed", service, cause=cause, since=run.ended_at)
    elif service.spec.schedule is not None and not row.HasField("is_cron_run_failed"):
        yield Unknown("PyswarmCronRunFailed", service.id)
    if row.is_autoscale_at_max:
        yield _service_alert("PyswarmAutoscalerAtMaximum", service)


def _service_alert(rule: str, service: Service, *, cause: str = "", since: float = 0.0, **fields: str) -> Alert:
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
