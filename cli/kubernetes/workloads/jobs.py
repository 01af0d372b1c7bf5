"""The `deploy` keys of Jobs, CronJobs and Pods that run to completion, and the order of Helm's install hooks."""

from collections.abc import Mapping
from itertools import pairwise

from pyswarm.cli.kubernetes.nodes import Value, seconds, table
from pyswarm.cli.kubernetes.reader import Reader, parse_integer
from pyswarm.cli.kubernetes.workloads.rollout import starts_in_order
from pyswarm.cli.kubernetes.workloads.workload import Workload
from pyswarm.common.values.cron import check_schedule
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import CronSchedule

_BACKOFF_LIMIT = 6
_MISSED_RUN_WINDOW_SECONDS = 24 * 3600
"""The default for `startingDeadlineSeconds`. It is long because Kubernetes has no deadline by default."""
_WEIGHT_ANNOTATION = "helm.sh/hook-weight"


def job_keys(workload: Workload) -> dict[str, Value]:
    deadline = workload.job_spec.optional_integer("activeDeadlineSeconds", minimum=1)
    time_limit = None if deadline is None else seconds(deadline)
    if workload.kind == "Pod":
        condition = "none" if workload.restart_policy == "Never" else "on-failure"
        return {"mode": "replicated-job", "restart_policy": {"condition": condition}, "time_limit": time_limit}
    job = workload.job_spec
    concurrent, retries = job.integer("parallelism", 1), job.integer("backoffLimit", _BACKOFF_LIMIT)
    if concurrent > 1 and not job.has("completions"):
        job.warn("parallelism", "without completions: the job is complete only when each of its tasks has succeeded")
    return {
        "mode": "replicated-job",
        "replicas": workload.replicas,
        "max_concurrent": concurrent if concurrent < workload.replicas else None,
        # For a restart policy, 0 attempts means no limit.
        "restart_policy": {"condition": "on-failure", "max_attempts": retries} if retries else {"condition": "none"},
        "schedule": _schedule(workload.spec) if workload.kind == "CronJob" else None,
        "time_limit": time_limit,
    }


def _schedule(spec: Reader) -> Value:
    expression, zone = spec.required_text("schedule").strip(), spec.text("timeZone")
    if expression.startswith(("CRON_TZ=", "TZ=")):
        zone, _, expression = expression.partition("=")[2].partition(" ")
    expression = expression.strip().replace("?", "*")
    if expression:
        try:
            check_schedule(CronSchedule(expression))
        except InvalidArgument as error:
            spec.invalid("schedule", error)
    schedule: dict[str, Value] = {
        "cron": expression,
        "time_zone": zone or None,
        "concurrency": spec.choice("concurrencyPolicy", ("Allow", "Forbid", "Replace"), "Allow").lower(),
        "missed_run_window": seconds(spec.integer("startingDeadlineSeconds", _MISSED_RUN_WINDOW_SECONDS)),
        "keep_completed": spec.optional_integer("successfulJobsHistoryLimit"),
        "keep_failed": spec.optional_integer("failedJobsHistoryLimit"),
        "suspend": spec.flag("suspend") or None,
    }
    return table(schedule, spec.position("schedule"))


def hook_dependencies(workloads: Mapping[str, Workload]) -> dict[str, dict[str, Value]]:
    """Return `depends_on` by service, for the order in which `helm install` works.

    Helm runs the pre-install hooks one by one, creates the other objects, and runs the post-install hooks one by one.
    It waits for a hook's Job to complete, but not for a workload to be ready.
    """
    hooks = sorted((item for item in workloads.values() if item.manifest.hooks and _runs_once(item)), key=_hook_order)
    pre_install = [hook.service for hook in hooks if "pre-install" in hook.manifest.hooks]
    post_install = [hook.service for hook in hooks if "pre-install" not in hook.manifest.hooks]
    ordinary = [item for item in workloads.values() if not item.manifest.hooks]
    completed: Value = {"condition": "service_completed_successfully"}
    dependencies = {later: {earlier: completed} for earlier, later in pairwise((*pre_install, *post_install))}
    if pre_install:
        dependencies.update({item.service: {pre_install[-1]: completed} for item in ordinary})
    if post_install:
        started: Value = {"condition": "service_started", "required": False}
        awaited = {item.service: started for item in ordinary if _starts_all_tasks(item)}
        dependencies[post_install[0]] = {**dependencies.get(post_install[0], {}), **awaited}
    return dependencies


def _runs_once(workload: Workload) -> bool:
    return workload.is_job and workload.kind != "CronJob"


def _hook_order(workload: Workload) -> tuple[int, str]:
    weight = workload.manifest.annotations.get(_WEIGHT_ANNOTATION, "").strip()
    # Helm reads the weight as a decimal number, and treats anything else as 0.
    sign, digits = (-1, weight[1:]) if weight.startswith("-") else (1, weight)
    return sign * (parse_integer(digits.lstrip("0")) or 0), workload.manifest.name


def _starts_all_tasks(workload: Workload) -> bool:
    """Whether all of the workload's tasks can start before any is ready, so a post-install hook can wait for them."""
    return workload.is_replicated and (workload.replicas == 1 or not starts_in_order(workload))
