"""Translate HorizontalPodAutoscalers (autoscaling/v1, v2 and the betas) into `deploy.autoscale`."""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from fractions import Fraction

from pyswarm.cli.compose.document import Table
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value, seconds, table
from pyswarm.cli.kubernetes.objects import Manifests
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.workloads.workload import Workload
from pyswarm.common.specs.autoscale import TOLERANCE

_ONLY_CPU_AND_MEMORY = "only CPU and memory usage are measured"

AUTOSCALER_SPEC = Fields(
    "HorizontalPodAutoscalerSpec",
    {
        "scaleTargetRef": "a replicated workload in the input",
        "minReplicas": "`min`, at least 1",
        "maxReplicas": "`max`",
        "metrics": "`cpu` and `memory`; the default is 80% of the CPU request",
        "targetCPUUtilizationPercentage": "`cpu`",
        "behavior": "`scale_down_after`",
    },
)
TARGET_REFERENCE = Fields("CrossVersionObjectReference", {"kind": "its kind", "name": "its name"}, ("apiVersion",))
METRIC = Fields(
    "MetricSpec",
    supported={
        "resource": "a target; one above 90% of the limit is lowered to that, with a warning",
        "containerResource": "the same, measured over the whole task",
    },
    without_effect=("type",),
    warned=dict.fromkeys(("pods", "object", "external"), _ONLY_CPU_AND_MEMORY),
)
RESOURCE_METRIC = Fields(
    "ResourceMetricSource",
    supported={
        "name": "`cpu` or `memory`",
        "target": "the target",
        "targetAverageUtilization": "a percentage of the request",
        "targetAverageValue": "an amount for each replica",
    },
    without_effect=("container",),
)
METRIC_TARGET = Fields(
    "MetricTarget",
    supported={"averageUtilization": "a percentage of the request", "averageValue": "an amount for each replica"},
    without_effect=("type",),
    refused={"value": "Write averageUtilization or averageValue."},
)
BEHAVIOR = Fields(
    "HorizontalPodAutoscalerBehavior",
    supported={"scaleDown": "when replicas are removed"},
    warned={"scaleUp": "replicas are added as soon as they are needed"},
)
SCALING_RULES = Fields(
    "HPAScalingRules",
    supported={"stabilizationWindowSeconds": "`scale_down_after`"},
    warned=dict.fromkeys(("policies", "selectPolicy", "tolerance"), "the rate and tolerance of scaling are fixed"),
    defaults={"selectPolicy": ("Max",)},
)

_DEFAULT_CPU_PERCENT = 80
_LIMIT_PERCENT_MAX = 90
_PERCENT_MAX = 10_000
_UNITS = {"cpu": 10**9, "memory": 1}
_TARGETS_MIN = {"cpu": 10**6, "memory": 1024**2}


@dataclass(frozen=True)
class Autoscaler:
    spec: Reader
    min_replicas: int
    max_replicas: int

    def initial_replicas(self, workload: Workload) -> int:
        return max(self.min_replicas, min(workload.replicas, self.max_replicas))


@dataclass(frozen=True)
class _Target:
    """A percentage of the request, or else an amount of CPUs or bytes."""

    source: Reader
    resource: str
    percent: int | None
    amount: Fraction | None = None


def read_autoscalers(manifests: Manifests, workloads: Mapping[str, Workload]) -> dict[str, Autoscaler]:
    by_subject = {item.manifest.subject: item for item in workloads.values() if item.is_replicated}
    autoscalers: dict[str, Autoscaler] = {}
    for manifest in manifests.of_kind("HorizontalPodAutoscaler"):
        spec = manifest.root.child("spec", AUTOSCALER_SPEC)
        reference = spec.child("scaleTargetRef", TARGET_REFERENCE)
        workload = by_subject.get(f"{reference.required_text('kind')}/{reference.required_text('name')}")
        minimum = spec.integer("minReplicas", 1)
        if not minimum:
            spec.warn("minReplicas", "is raised to 1: a service without tasks has no usage to scale by")
        minimum = max(minimum, 1)
        maximum = spec.integer("maxReplicas", minimum, minimum=minimum) if spec.require("maxReplicas") else minimum
        if workload is None:
            manifest.root.warn("", "is ignored: its target is not a replicated workload in the input")
        elif workload.service in autoscalers:
            other = autoscalers[workload.service].spec.subject
            spec.error("scaleTargetRef", f"names the same workload as {other}", "Merge them into one autoscaler.")
        elif not workload.replicas:
            manifest.root.warn("", "is ignored, as in Kubernetes: its target has 0 replicas")
        else:
            autoscalers[workload.service] = Autoscaler(spec, minimum, maximum)
    return autoscalers


def autoscale_keys(autoscaler: Autoscaler, resources: Table) -> Table | None:
    """Return `deploy.autoscale` for a service with these `deploy.resources`; None if no metric is usable."""
    spec = autoscaler.spec
    scale_down = spec.child("behavior", BEHAVIOR).child("scaleDown", SCALING_RULES)
    window = scale_down.optional_integer("stabilizationWindowSeconds", maximum=3600)
    targets: dict[str, Value] = {}
    for target in _targets(spec):
        if target.resource in targets:
            target.source.warn("", "is ignored: the resource has a target already")
        elif text := _target_text(target, Section(resources, "resources")):
            targets[target.resource] = text
    if not targets:
        spec.warn("", "has no usable metric: the number of replicas is fixed")
        return None
    bounds: dict[str, Value] = {"min": autoscaler.min_replicas, "max": autoscaler.max_replicas}
    return table({**bounds, **targets, "scale_down_after": None if window is None else seconds(window)}, spec.location)


def _targets(spec: Reader) -> Iterator[_Target]:
    metrics = spec.children("metrics", METRIC)
    if not metrics:
        percent = spec.integer("targetCPUUtilizationPercentage", _DEFAULT_CPU_PERCENT, minimum=1, maximum=_PERCENT_MAX)
        yield _Target(spec, "cpu", percent)
    for metric in metrics:
        source = metric.child("containerResource" if metric.has("containerResource") else "resource", RESOURCE_METRIC)
        if not source:
            continue
        if source.required_text("name") not in _UNITS:
            source.warn("", f"is ignored: {_ONLY_CPU_AND_MEMORY}")
            continue
        target = source.child("target", METRIC_TARGET)
        parent, percent_key, amount_key = (
            (target, "averageUtilization", "averageValue")
            if target
            else (source, "targetAverageUtilization", "targetAverageValue")
        )
        percentage = parent.optional_integer(percent_key, minimum=1, maximum=_PERCENT_MAX)
        if parent.has(amount_key) or parent.require(percent_key):
            yield _Target(source, source.text("name"), percentage, parent.quantity(amount_key))


def _target_text(target: _Target, resources: Section) -> str:
    """Return the target, lowered so that usage can exceed it within the limit; "" with a warning if impossible."""
    sections = (resources.section("reservations"), resources.section("limits"))
    request, limit = (part.cpus("cpus") if target.resource == "cpu" else part.size("memory") for part in sections)
    base, percent = request or limit, target.percent
    amount = base * percent // 100 if percent else math.ceil((target.amount or 0) * _UNITS[target.resource])
    if limit and amount * (1 + TOLERANCE) >= limit:
        target.source.warn(
            "",
            f"has its {target.resource} target lowered to {_LIMIT_PERCENT_MAX}% of the limit: usage must be able to "
            f"exceed the target by {TOLERANCE:.0%}",
        )
        percent = min(limit * _LIMIT_PERCENT_MAX // base, _PERCENT_MAX)
        amount = base * percent // 100
    minimum = _TARGETS_MIN[target.resource]
    if 0 < amount < minimum and (not limit or minimum * (1 + TOLERANCE) < limit):
        target.source.warn("", f"has its {target.resource} target raised to the smallest possible one")
        amount, percent = minimum, None
    if amount < minimum:
        reason = "it is too small" if base or not percent else f"the pod has no {target.resource} request"
        target.source.warn("", f"has its {target.resource} target ignored: {reason}")
        return ""
    if percent:
        return f"{percent}%"
    return f"{amount // 10**9}.{amount % 10**9:09}".rstrip("0").rstrip(".") if target.resource == "cpu" else str(amount)
