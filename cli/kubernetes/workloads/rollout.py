"""The `deploy` keys of a workload that keeps running: its mode, update strategy and disruption budget."""

import re
from collections.abc import Mapping

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value, seconds
from pyswarm.cli.kubernetes.objects import Manifests
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.selectors import PodIndex, label_selector
from pyswarm.cli.kubernetes.workloads import tables
from pyswarm.cli.kubernetes.workloads.workload import Workload
from pyswarm.common.specs.inferred_settings import AUTO, ORDER_LABEL

BUDGET_SPEC = Fields(
    "PodDisruptionBudgetSpec",
    supported={
        "selector": "the replicated services that it applies to, each on its own",
        "maxUnavailable": "this many tasks are moved at once, at least 1",
        "minAvailable": "the other tasks are moved at once, at least 1",
    },
    without_effect=("unhealthyPodEvictionPolicy",),
)

_PERCENTAGE = re.compile(r"[0-9]{1,4}%")
_ALL_AT_ONCE = 0


def rollout_keys(workload: Workload, *, replicas: int, can_overlap: bool) -> dict[str, Value]:
    """Return the `deploy` keys. `can_overlap` is whether a new task may run beside the one that it replaces."""
    spec = workload.spec
    keys: dict[str, Value] = {"mode": "global"} if workload.kind == "DaemonSet" else {"replicas": replicas}
    order, parallelism = "stop-first", 1
    if workload.kind == "Deployment":
        order, parallelism = _deployment_strategy(spec, replicas, can_overlap)
    elif workload.kind == "DaemonSet":
        order, parallelism = _daemon_set_strategy(spec, can_overlap)
    elif workload.kind == "StatefulSet":
        parallelism = _stateful_set_parallelism(spec, replicas)
        keys["stable_slots"] = "ordered" if starts_in_order(workload) else "parallel"
    # Kubernetes' default progress deadline, 600 s, is also pyswarm's.
    delay, deadline = spec.integer("minReadySeconds"), spec.integer("progressDeadlineSeconds")
    config: dict[str, Value] = {
        "order": order,
        "failure_action": "retry",
        "parallelism": parallelism,
        "delay": seconds(delay) if delay else None,
        "progress_deadline": seconds(deadline) if deadline else None,
    }
    return {**keys, "update_config": config, "rollback_config": config}


def rollout_labels(workload: Workload) -> dict[str, str]:
    """Without a `strategy`, the managers decide whether a Deployment's only replica may overlap with its successor."""
    leaves_order = workload.kind == "Deployment" and not workload.spec.has("strategy")
    return {ORDER_LABEL: AUTO} if leaves_order else {}


def starts_in_order(workload: Workload) -> bool:
    """Whether each replica waits until the one before it is ready."""
    if workload.kind != "StatefulSet":
        return False
    return workload.spec.choice("podManagementPolicy", ("OrderedReady", "Parallel")) != "Parallel"


def _deployment_strategy(spec: Reader, replicas: int, can_overlap: bool) -> tuple[str, int]:
    strategy = spec.child("strategy", tables.DEPLOYMENT_STRATEGY)
    rolling = strategy.child("rollingUpdate", tables.ROLLING_UPDATE)
    if strategy.choice("type", ("RollingUpdate", "Recreate")) == "Recreate":
        if rolling:
            strategy.ignore("rollingUpdate", "the type is Recreate")
        return "stop-first", _ALL_AT_ONCE
    surge = _count(rolling, "maxSurge", "25%", total=max(replicas, 1), rounds_up=True)
    unavailable = _count(rolling, "maxUnavailable", "25%", total=replicas, rounds_up=False)
    return ("start-first", surge) if surge and can_overlap else ("stop-first", max(unavailable, 1))


def _daemon_set_strategy(spec: Reader, can_overlap: bool) -> tuple[str, int]:
    """The number of nodes is not known here, so a percentage below 100 means one node at a time."""
    rolling = spec.child("updateStrategy", tables.DAEMON_SET_STRATEGY).child("rollingUpdate", tables.ROLLING_UPDATE)
    surge = _count(rolling, "maxSurge", 0, total=1, rounds_up=True)
    unavailable = max(_count(rolling, "maxUnavailable", 1, total=1, rounds_up=True), 1)
    if surge and can_overlap:
        return "start-first", _ALL_AT_ONCE if rolling.text("maxSurge") == "100%" else surge
    return "stop-first", _ALL_AT_ONCE if rolling.text("maxUnavailable") == "100%" else unavailable


def _stateful_set_parallelism(spec: Reader, replicas: int) -> int:
    spec.child("persistentVolumeClaimRetentionPolicy", tables.RETENTION_POLICY)
    spec.child("ordinals", tables.ORDINALS)
    strategy = spec.child("updateStrategy", tables.STATEFUL_SET_STRATEGY)
    rolling = strategy.child("rollingUpdate", tables.STATEFUL_SET_ROLLING_UPDATE)
    return max(_count(rolling, "maxUnavailable", 1, total=replicas, rounds_up=False), 1)


def move_parallelism(manifests: Manifests, pods: PodIndex, replicas: Mapping[str, int]) -> dict[str, int]:
    """Return how many tasks the PodDisruptionBudgets allow to move at once. `replicas` has the replicated services."""
    parallelism: dict[str, int] = {}
    for budget in manifests.of_kind("PodDisruptionBudget"):
        spec = budget.root.child("spec", BUDGET_SPEC)
        selector = label_selector(spec, "selector")
        # An empty selector matches all pods in policy/v1, and none in policy/v1beta1.
        selects_any = bool(selector) or (spec.is_written("selector") and budget.api_version == "policy/v1")
        services = [service for service in pods.select(selector) if service in replicas] if selects_any else []
        if spec.has("minAvailable") and spec.has("maxUnavailable"):
            spec.error("maxUnavailable", "cannot be combined with minAvailable", "Remove one of them.")
        if not services:
            budget.root.warn("", "is ignored: it selects no replicated workload in the input")
        for service in services:
            count = replicas[service]
            available = _count(spec, "minAvailable", 0, total=count, rounds_up=True)
            allowed = _count(spec, "maxUnavailable", count - available, total=count, rounds_up=True)
            if count and allowed < 1:
                budget.root.warn("", "allows no disruption, but a drain still moves one task at a time")
            parallelism[service] = max(min(allowed, parallelism.get(service, allowed)), 1)
    return parallelism


def _count(parent: Reader, key: str, default: int | str, *, total: int, rounds_up: bool) -> int:
    """Return a number of pods, which may be written as a percentage of `total`."""
    value = parent.integer_or_text(key)
    if isinstance(value, str) and not _PERCENTAGE.fullmatch(value):
        parent.type_error(key, "a whole number or a percentage such as 25%")
        value = None
    value = default if value is None else value
    return value if isinstance(value, int) else (total * int(value[:-1]) + (99 if rounds_up else 0)) // 100
