"""Single decisions of the autoscaler: the arithmetic, and each rule that limits or delays a step."""

from collections.abc import Sequence
from typing import Any

import pytest
from lib.specs.builders import a_cluster, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.tasks.replica_count import change_text
from pyswarm.manager.features.autoscaling.decision import AutoscaleDecision, AutoscaleState, decide_scale
from pyswarm.manager.features.usage.port import MeanUsage
from pyswarm.manager.store.changes import Expect
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Scale, StepHistory, TaskStatus, UpdateStatus
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import Autoscale
from pyswarm.proto.model.states import TaskState, UpdateState

NOW = 1_000_000.0
MIB = 1024**2
BY_CPU = Autoscale(1, 100, nano_cpus=500_000_000)
LONG_AGO = AutoscaleState((), changed_at=-1000.0, history=StepHistory())

Replica = tuple[TaskStatus, MeanUsage | None]


def using(cores: float, *, memory: int = 0, pressure: float | None = None, age: float = 600, **more: Any) -> Replica:
    return TaskStatus(TaskState.RUNNING, running_at=NOW - age), MeanUsage(cores, memory, pressure, **more)


SILENT: Replica = (TaskStatus(TaskState.RUNNING, running_at=NOW - 600), None)
PENDING: Replica = (TaskStatus(TaskState.PENDING), None)


def decide(
    replicas: Sequence[Replica],
    autoscale: Autoscale = BY_CPU,
    *,
    count: int = 0,
    state: AutoscaleState | None = LONG_AGO,
    update: UpdateState = UpdateState.UNSET,
    monotonic: float = 0.0,
    **of_spec: Any,
) -> AutoscaleDecision:
    """With more tasks than `count`, some slots have two."""
    plain, count = a_service(**of_spec), count or len(replicas)
    service = replace(plain, spec=replace(plain.spec, autoscale=autoscale), update_status=UpdateStatus(update))
    tasks = [
        replace(a_task(f"t{n}", service=service, slot=n % count + 1), status=status)
        for n, (status, _) in enumerate(replicas)
    ]
    usage = {f"t{n}": mean for n, (_, mean) in enumerate(replicas) if mean is not None}
    snapshot = Snapshot.of(a_cluster(), service, Scale(service.id, version=1, replicas=count), *tasks)
    return decide_scale(snapshot, service, usage, state, now=NOW, monotonic=monotonic)


def change(decision: AutoscaleDecision) -> str:
    scale = decision.plan.written(Scale, 2)
    return "" if scale is None else change_text(scale)


def test_the_count_is_the_total_over_the_target_and_the_service_is_not_written() -> None:
    decision = decide([using(0.5125)] * 4, Autoscale(2, 20, cpu_percent=70), reserve_cpus=0.5)
    assert change(decision) == "4 → 6: CPU 2.05 cores, target 0.35 each"
    assert [type(each) for each in decision.plan.changes[:-1]] == [Expect]


def test_a_percentage_is_of_the_reservation_and_else_of_the_limit() -> None:
    autoscale, limits = Autoscale(1, 20, cpu_percent=50), Resources(nano_cpus=10**9)
    assert change(decide([using(0.9)], autoscale, limits=limits)).startswith("1 → 2")
    assert change(decide([using(0.9)], autoscale, limits=limits, reserve_cpus=0.5)).startswith("1 → 4")


def test_an_exact_multiple_of_the_target_is_not_rounded_up() -> None:
    assert change(decide([using(0.7)] * 3, Autoscale(1, 20, nano_cpus=350_000_000))).startswith("3 → 6")


def test_the_metric_that_needs_most_replicas_wins() -> None:
    decision = decide([using(0.1, memory=150 * MIB)] * 4, replace(BY_CPU, memory_bytes=100 * MIB))
    assert change(decision) == "4 → 6: memory 600MiB, target 100MiB each"
    assert decision.status.facts[0] == "CPU 0.4 cores, target 0.5 each: needs 1 replica"


@pytest.mark.parametrize(("cores", "expected"), [(0.44, "20 → 18"), (0.45, ""), (0.55, ""), (0.56, "20 → 23")])
def test_deviations_within_a_tenth_are_ignored(cores: float, expected: str) -> None:
    assert change(decide([using(cores)] * 20)).partition(":")[0] == expected


@pytest.mark.parametrize(("count", "limit"), [(1, 5), (4, 8), (10, 20)])
def test_a_step_at_most_doubles_or_adds_four(count: int, limit: int) -> None:
    text = change(decide([using(4.0)] * count))
    assert text.startswith(f"{count} → {limit}: ")
    assert text.endswith(f"; one step allows {limit}")


def test_the_bounds_hold_and_are_named() -> None:
    autoscale = replace(BY_CPU, min_replicas=3, max_replicas=5)
    assert change(decide([using(2.0)] * 4, autoscale)).endswith("the maximum is 5")
    assert change(decide([using(0.0)] * 4, autoscale)) == "4 → 3: CPU 0 cores, target 0.5 each; the minimum is 3"
    at_max = decide([using(2.0)] * 5, autoscale)
    assert (change(at_max), at_max.status.facts[-1]) == ("", "not scaling up: 5 is the maximum")
    assert decide([using(0.0)] * 3, autoscale).status.facts[-1] == "not scaling down: 3 is the minimum"
    assert "minimum" not in decide([using(0.5)] * 3, autoscale).status.facts[-1]
    assert "--autoscale max=N web" in at_max.status.remedies[0]


def test_the_extra_tasks_of_an_update_do_not_multiply_the_count() -> None:
    assert change(decide([using(0.25)] * 8, count=4, update=UpdateState.UPDATING)) == ""
    assert change(decide([using(0.375)] * 8, count=4, update=UpdateState.UPDATING)).startswith("4 → 6")


@pytest.mark.parametrize("state", list(UpdateState))
def test_it_does_not_scale_down_during_an_update(state: UpdateState) -> None:
    has_ended = state in (UpdateState.UNSET, UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    assert bool(change(decide([using(0.1)] * 4, update=state))) == has_ended


def test_it_does_not_scale_up_while_tasks_wait_for_a_node_but_gives_them_up() -> None:
    decision = decide([using(2.0), using(2.0), PENDING])
    assert (change(decision), decision.status.facts[-1]) == ("", "not scaling up while tasks wait for a node")
    assert change(decide([using(0.1), using(0.1), PENDING])).startswith("3 → 2")


@pytest.mark.parametrize("other", [using(9.0, age=59), using(0.0, age=59), SILENT])
def test_new_and_silent_tasks_count_as_idle_to_scale_up_and_as_on_target_to_scale_down(other: Replica) -> None:
    assert change(decide([using(1.0)] * 2 + [other] * 2)) == ""
    assert change(decide([using(1.5)] * 2 + [other] * 2)).startswith("4 → 6")
    down = change(decide([using(0.1)] * 2 + [other] * 2))
    assert down == "4 → 3: CPU 0.2 cores, target 0.5 each, plus 2 replicas not measured yet"


def test_without_samples_nothing_changes() -> None:
    decision = decide([SILENT, SILENT, using(9.0, age=1)])
    assert change(decision) == ""
    assert [fact.partition(",")[0] for fact in decision.status.facts] == [
        "1 replica in the first 60s",
        "2 replicas without a recent sample",
        "no change without recent usage samples",
    ]


def test_a_start_time_from_a_clock_that_was_ahead_does_not_hide_a_task() -> None:
    assert change(decide([using(1.0, age=-3600)])).startswith("1 → 2")


def test_a_new_leader_scales_up_at_once_but_not_down() -> None:
    assert change(decide([using(1.0)] * 2, state=None)).startswith("2 → 4")
    decision = decide([using(0.1)] * 4, state=None)
    assert (change(decision), decision.status.facts[-1]) == ("", "scaling down in about 5m if usage stays low")


def test_a_rising_usage_delays_a_step_by_at_most_two_decisions() -> None:
    rising, state, changes = [using(0.7, latest_cpu_cores=1.0)] * 4, LONG_AGO, []
    for monotonic in (0, 15, 30):
        decision = decide(rising, state=state, monotonic=monotonic)
        state = decision.state
        changes.append(change(decision)[:5])
    assert changes == ["", "", "4 → 6"]
    assert change(decide([using(1.0, latest_cpu_cores=3.0)] * 4)).startswith("4 → 8"), "waiting could not add more"


def test_pressure_adds_one_replica_and_forbids_scaling_down() -> None:
    autoscale = replace(BY_CPU, cpu_pressure_percent=20)
    assert change(decide([using(0.1, pressure=0.9)] * 4, autoscale)) == "4 → 5: CPU pressure 90%, target 20%"
    assert change(decide([using(0.1, pressure=0.21)] * 4, autoscale)) == ""
    assert change(decide([using(0.1, pressure=0.01)] * 4, autoscale)).startswith("4 → 1: CPU 0.4 cores")


def test_pressure_that_no_node_measures_is_not_taken_for_zero() -> None:
    assert change(decide([using(0.1)] * 4, Autoscale(1, 9, cpu_pressure_percent=20))) == ""
    decision = decide([using(0.1)] * 4, replace(BY_CPU, cpu_pressure_percent=20))
    assert change(decision).startswith("4 → 1")
    assert "CPU pressure is not measured: the kernels of its nodes lack PSI" in decision.status.facts
