"""Decide an autoscaled service's replica count from its tasks' usage (pure).

metrics.py says how many replicas each metric needs. This module takes the largest number and applies the
rules that keep the count steady: the step limit, the scale-down window, and the reasons to wait. loop.py
calls it every `PERIOD_SECONDS` and keeps its state.
"""

from collections.abc import Mapping
from operator import attrgetter
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.values.units import format_duration
from pyswarm.manager.core.tasks.replica_count import change_text, desired_replicas
from pyswarm.manager.features.autoscaling.metrics import (
    STARTUP_SECONDS,
    Need,
    ServiceLoad,
    cpu_need,
    load_of,
    memory_need,
    pressure_need,
    without_outdated,
)
from pyswarm.manager.features.usage.port import MeanUsage
from pyswarm.manager.store.changes import Expect, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Scale, Service, StepHistory
from pyswarm.proto.model.states import UpdateState

PERIOD_SECONDS: Final = 15.0

MEAN_SECONDS: Final = 30.0
"""Usage is the mean over this time, so it takes as long to reflect a change of the load or of the count."""

STEP_REPLICAS: Final = 4
"""One step at most doubles the count, or adds this many if that is more."""

_SETTLE_SECONDS: Final = MEAN_SECONDS + PERIOD_SECONDS / 2
"""How long until the mean reflects only the new count, allowing for task startup, shutdown and sampling."""

_UPDATE_STATES: Final = frozenset(
    {UpdateState.UPDATING, UpdateState.PAUSED, UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED}
)


class Recommendation(Struct, frozen=True):
    at: float
    replicas: int
    calculation: str = ""


class AutoscaleState(Struct, frozen=True):
    """The state that the leader keeps for a service between two decisions. Times are on its monotonic clock.

    `recommendations` holds each recommendation in the scale-down window that is higher than all later ones, so the
    first is the highest. `changed_at` is when the count last changed, or else when this leader first saw the service.
    `rising_since` is when a scale-up was first postponed because usage was still rising.
    """

    recommendations: tuple[Recommendation, ...]
    changed_at: float
    history: StepHistory
    rising_since: float | None = None


class AutoscaleStatus(Struct, frozen=True):
    """A decision as `why` shows it."""

    facts: tuple[str, ...] = ()
    remedies: tuple[str, ...] = ()


class AutoscaleDecision(Struct, frozen=True):
    """`state` replaces the service's previous state once `plan` is committed."""

    plan: Plan
    state: AutoscaleState
    status: AutoscaleStatus


def decide_scale(
    snapshot: Snapshot,
    service: Service,
    usage: Mapping[str, MeanUsage],
    state: AutoscaleState | None,
    *,
    now: float,
    monotonic: float,
) -> AutoscaleDecision:
    """Return the next count of an autoscaled service. `usage` is by task id; `state` is None for a new leader."""
    autoscale, scale = service.spec.autoscale, snapshot.find(Scale, service.id)
    assert autoscale is not None
    assert scale is not None, "a Scale exists exactly while its service is autoscaled"
    current = desired_replicas(snapshot, service)
    load = load_of(snapshot.tasks_of_service(service.id), usage, replicas=current, now=now)
    # A new leader does not know the earlier recommendations, so it assumes that all replicas were needed.
    state = state or AutoscaleState((Recommendation(monotonic, current),), monotonic, scale.history)
    state = replace(state, history=without_outdated(state.history, service.spec, load))
    needs = _needs(service, load, state.history, seconds_since_change=monotonic - state.changed_at)
    largest = max(needs, key=attrgetter("replicas"), default=Need(current, ""))
    assumed = f", plus {_replicas(load.unmeasured)} not measured yet" if load.unmeasured and needs else ""
    newest = Recommendation(monotonic, autoscale.clamp(largest.replicas), largest.calculation + assumed)
    state = replace(
        state, recommendations=_add_recommendation(state.recommendations, newest, autoscale.scale_down_after_seconds)
    )

    if not needs:
        step = _Step(current, "no change without recent usage samples")
    elif largest.replicas > current:
        step = _step_up(service, load, largest, state, monotonic)
    elif largest.replicas < current == autoscale.min_replicas:
        step = _Step(current, f"not scaling down: {current} is the minimum")
    else:
        step = _step_down(service, load, state, monotonic)

    facts = [f"{need.calculation}: needs {_replicas(need.replicas)}" for need in needs]
    facts += _unmeasured_facts(load)
    if autoscale.cpu_pressure_percent and load.tasks and all(task.cpu_pressure is None for task in load.tasks):
        facts.append("CPU pressure is not measured: the kernels of its nodes lack PSI")
    remedies = tuple(filter(None, (*(need.remedy for need in needs), step.remedy)))
    if step.replicas == current:
        status = AutoscaleStatus((*facts, *filter(None, [step.reason])), remedies)
        return AutoscaleDecision(Plan(), replace(state, rising_since=step.rising_since), status)
    history = largest.history if step.replicas > current and largest.history is not None else state.history
    changed = replace(scale, replicas=step.replicas, previous_replicas=current, reason=step.reason, history=history)
    plan = Plan(
        (Expect("service", service.id, service.version), Update(changed)),
        why=f"service {service.spec.name} is autoscaled {change_text(changed)}",
    )
    state = AutoscaleState(state.recommendations, monotonic, history)
    return AutoscaleDecision(plan, state, AutoscaleStatus(tuple(facts), remedies))


class _Step(Struct, frozen=True):
    """The next replica count. `reason` is the calculation behind a change, or why a needed change is not made."""

    replicas: int
    reason: str = ""
    remedy: str = ""
    rising_since: float | None = None


def _needs(service: Service, load: ServiceLoad, history: StepHistory, *, seconds_since_change: float) -> list[Need]:
    """Return the replicas needed by each metric that has a target and samples."""
    if not load.tasks:
        return []
    # New tasks take load at once, but their effect on memory shows only after their startup period.
    is_warmed_up = not history.memory_bytes_per_replica or seconds_since_change >= STARTUP_SECONDS + MEAN_SECONDS
    needs = (
        cpu_need(service.spec, load),
        memory_need(service.spec, load, history, may_step=is_warmed_up),
        pressure_need(service.spec, load, history, may_step=seconds_since_change >= _SETTLE_SECONDS),
    )
    return [need for need in needs if need is not None]


def _add_recommendation(
    earlier: tuple[Recommendation, ...], newest: Recommendation, window_seconds: float
) -> tuple[Recommendation, ...]:
    higher = (r for r in earlier if newest.at - r.at < window_seconds and r.replicas > newest.replicas)
    return (*higher, newest)


def _step_up(service: Service, load: ServiceLoad, need: Need, state: AutoscaleState, monotonic: float) -> _Step:
    assert service.spec.autoscale is not None
    current, maximum = load.replicas, service.spec.autoscale.max_replicas
    if current >= maximum:
        remedy = f"Allow more replicas: `pyswarm service update --autoscale max=N {service.spec.name}`."
        return _Step(current, f"not scaling up: {maximum} is the maximum", remedy)
    if load.waiting:
        return _Step(current, "not scaling up while tasks wait for a node")
    limit = min(maximum, max(2 * current, current + STEP_REPLICAS))
    if need.replicas > limit:
        return _Step(
            limit, f"{need.calculation}; {'the maximum is' if limit == maximum else 'one step allows'} {limit}"
        )
    # Scaling on a lagging mean adds too few replicas, and those then count as idle and hide the remaining load. Waiting
    # for the mean reaches the right count sooner.
    since = monotonic if state.rising_since is None else state.rising_since
    if need.replicas < limit and need.is_rising and monotonic - since < MEAN_SECONDS - PERIOD_SECONDS / 2:
        return _Step(current, "scaling up once the mean has caught up with the rising usage", rising_since=since)
    return _Step(need.replicas, need.calculation)


def _step_down(service: Service, load: ServiceLoad, state: AutoscaleState, monotonic: float) -> _Step:
    assert service.spec.autoscale is not None
    current, highest, newest = load.replicas, state.recommendations[0], state.recommendations[-1]
    if newest.replicas >= current:
        return _Step(current)
    if service.update_status.state in _UPDATE_STATES:
        return _Step(current, "not scaling down until the update has finished")
    window_seconds = service.spec.autoscale.scale_down_after_seconds
    needed_until = [r.at + window_seconds for r in state.recommendations if r.replicas >= current]
    wait_seconds = max([*needed_until, state.changed_at + _SETTLE_SECONDS]) - monotonic
    if wait_seconds > 0:
        return _Step(
            current, f"scaling down in about {format_duration(max(1, round(wait_seconds)))} if usage stays low"
        )
    reason = highest.calculation or newest.calculation
    if highest.replicas > newest.replicas:
        reason += f"; the peak of the last {format_duration(window_seconds)}"
    elif highest.replicas == service.spec.autoscale.min_replicas:
        reason += f"; the minimum is {highest.replicas}"
    return _Step(service.spec.autoscale.clamp(highest.replicas), reason)


def _unmeasured_facts(load: ServiceLoad) -> list[str]:
    counts = {
        f"in the first {STARTUP_SECONDS:g}s": load.starting,
        "without a recent sample": load.unmeasured - load.starting,
    }
    return [
        f"{_replicas(count)} {condition}, counted as idle to scale up and as on target to scale down"
        for condition, count in counts.items()
        if count
    ]


def _replicas(count: int) -> str:
    return "1 replica" if count == 1 else f"{count} replicas"
