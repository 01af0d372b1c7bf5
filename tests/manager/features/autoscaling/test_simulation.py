"""The autoscaler's behaviour over time, in a simulation with the real orchestrator and scheduler."""

import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples
from lib.worlds.autoscale_world import AutoscaleWorld

from pyswarm.common.specs.autoscale import TOLERANCE
from pyswarm.proto.model.spec import Autoscale, UpdateConfig
from pyswarm.proto.model.states import UpdateOrder

pytestmark = pytest.mark.long

MIB = 1024**2
TARGET = 0.5
BY_CPU = Autoscale(1, 100, nano_cpus=500_000_000)

seeds = st.integers(0, 2**32)


def counts(world: AutoscaleWorld) -> list[int]:
    return [replicas for _, replicas in world.changes]


@settings(max_examples=examples(60), derandomize=True)
@given(load=st.floats(0.6, 12), phase=st.integers(0, 14), startup_cores=st.sampled_from([0, 2]), seed=seeds)
def test_a_doubled_load_is_met_within_a_minute(load: float, phase: int, startup_cores: float, seed: int) -> None:
    """`load` is in targets. It is met when the running tasks are within the tolerance of the target, but for noise."""
    world = AutoscaleWorld(BY_CPU, replicas=math.ceil(load), cores=load * TARGET, seed=seed)
    world.noise, world.startup_cores = 0.05, startup_cores
    world.run(90 + phase)
    world.cores *= 2
    world.run(60)
    assert len(world.running("web")) * (1 + TOLERANCE) >= 2 * load * (1 - world.noise)
    world.run(90)
    assert max(counts(world), default=0) <= math.ceil(2 * load * (1 + world.noise)), "no overshoot"
    assert counts(world) == sorted(counts(world))


@settings(max_examples=examples(25), derandomize=True)
@given(
    replicas=st.integers(1, 8),
    fill=st.floats(0, 1),
    order=st.sampled_from([UpdateOrder.STOP_FIRST, UpdateOrder.START_FIRST]),
    parallelism=st.integers(0, 2),
    events=st.lists(st.tuples(st.integers(1, 200), st.sampled_from(["update", "leader"])), min_size=2, max_size=4),
    seed=seeds,
)
def test_a_steady_load_changes_nothing_despite_noise_updates_and_new_leaders(
    replicas: int, fill: float, order: UpdateOrder, parallelism: int, events: list[tuple[int, str]], seed: int
) -> None:
    """The load is any that needs `replicas` whatever the noise does: more than 5% over what one fewer could serve."""
    least = (replicas - 1) / 0.95 + 0.01
    update = UpdateConfig(parallelism=parallelism, order=order, delay_seconds=10)
    cores = (least + fill * (replicas - least)) * TARGET
    world = AutoscaleWorld(BY_CPU, replicas=replicas, cores=cores, seed=seed, update=update)
    world.noise, world.startup_cores = 0.05, 2
    for seconds, event in events:
        world.run(seconds)
        world.restart_tasks() if event == "update" else world.change_leader()
    world.run(480)
    assert world.changes == []
    assert len(world.fresh("web")) == len(world.running("web")) == replicas


def test_a_load_at_the_boundary_between_two_counts_does_not_flap() -> None:
    world = AutoscaleWorld(BY_CPU, replicas=4, cores=2.97 * TARGET)
    world.noise = 0.05
    world.run(3600)
    assert counts(world) == [3]


def test_a_tenfold_load_is_met_in_steps_that_at_most_double() -> None:
    world = AutoscaleWorld(BY_CPU, replicas=3, cores=3 * TARGET)
    world.run(91)
    world.cores *= 10
    world.run(300)
    assert counts(world)[:2] == [7, 14]
    assert 30 / (1 + TOLERANCE) <= world.replicas <= 30


def test_it_scales_down_to_the_peak_of_the_window() -> None:
    world = AutoscaleWorld(BY_CPU, replicas=10, cores=10 * TARGET)
    world.run(120)
    world.cores = 5 * TARGET
    world.run(120)
    world.cores = 2 * TARGET
    world.run(600)
    (first_at, _), *_ = world.changes
    assert 120 + 300 <= first_at <= 120 + 300 + 30
    assert [replicas for at, replicas in world.changes if at < 240 + 300][-1] == 5
    assert counts(world) == sorted(counts(world), reverse=True)
    assert world.replicas == 2


def test_without_a_window_it_does_not_undershoot() -> None:
    """After a step down, the mean of the remaining tasks is still that of their smaller share."""
    world = AutoscaleWorld(Autoscale(1, 100, 500_000_000, scale_down_after_seconds=0), replicas=12, cores=4 * TARGET)
    world.run(600)
    assert counts(world) == [4]


def test_a_new_leader_waits_a_full_window_before_it_scales_down() -> None:
    world = AutoscaleWorld(BY_CPU, replicas=6, cores=TARGET)
    world.run(300)
    world.change_leader()
    world.run(400)
    assert world.changes == [(300 + 300, 1)]


def test_memory_that_follows_the_load_is_scaled_for_in_any_number_of_steps() -> None:
    world = AutoscaleWorld(Autoscale(1, 100, memory_bytes=100 * MIB), replicas=2, cores=0)
    world.shared_memory_bytes = 4000 * MIB
    world.run(900)
    assert counts(world) == [6, 12, 24, 40]


def test_after_two_steps_that_did_not_lower_memory_it_stops_also_under_a_new_leader() -> None:
    world = AutoscaleWorld(Autoscale(1, 100, memory_bytes=100 * MIB), replicas=2, cores=0)
    world.fixed_memory_bytes = 150 * MIB
    world.run(600)
    world.change_leader()
    world.run(600)
    assert counts(world) == [3, 5]
    assert "the last 2 steps did not lower it from 150MiB per replica" in world.status.facts[0]
    assert "--autoscale memory=SIZE web" in world.status.remedies[0]

    world.fixed_memory_bytes = 100 * MIB
    world.run(30)
    world.fixed_memory_bytes, world.shared_memory_bytes = 0, 800 * MIB
    world.run(30)
    assert counts(world) == [3, 5, 8], "once memory was back at its target, it may add replicas again"


def test_pressure_adds_one_replica_at_a_time_and_they_stay_until_the_load_falls() -> None:
    world = AutoscaleWorld(Autoscale(1, 100, nano_cpus=10**9, cpu_pressure_percent=20), replicas=2, cores=1.9)
    world.cores_without_pressure = 0.5
    world.run(900)
    world.change_leader()
    world.run(900)
    assert counts(world) == [3, 4]
    world.cores = 0.4
    world.run(400)
    assert world.replicas == 1


def test_with_pressure_alone_it_scales_down_one_replica_at_a_time_and_probes_once() -> None:
    world = AutoscaleWorld(Autoscale(1, 100, cpu_pressure_percent=20), replicas=5, cores=1.2)
    world.cores_without_pressure = 0.5
    world.run(3600)
    assert counts(world) == [4, 3, 2, 3]
