"""The eviction policy: how long timed-out nodes are held, and at what rate they are marked DOWN afterwards."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.manager.core.dispatcher.eviction import EvictionQueue, HeartbeatHealth, Hold, hold_for


@pytest.mark.parametrize(
    ("silent", "nodes", "delay", "seconds"),
    [
        (1, 1, 0, 0),
        (2, 3, 0, 0),
        (2, 5, 0, 0),
        (5, 10, 0, 0),
        (50, 5000, 0, 0),
        (1, 1000, 4, 40),
        (1, 1000, 400, 300),
        (3, 5, 0, 15),
        (6, 20, 0, 15),
        (500, 1000, 0, 15),
        (11, 1000, 4, 300),
        (600, 1000, 0, 300),
        (600, 1000, 4, math.inf),
        (3, 5, 4, math.inf),
        (3, 3, 0, math.inf),
    ],
)
def test_the_hold_depends_on_how_many_nodes_are_silent_and_how_late_others_are(
    silent: int, nodes: int, delay: float, seconds: float
):
    hold = hold_for(HeartbeatHealth(nodes=nodes, silent=silent, delay_seconds=delay))
    assert hold.seconds == seconds
    assert bool(hold.reason) == bool(seconds)


@pytest.mark.parametrize(("stalled", "seconds"), [(3.0, 0.0), (4.0, 4.0), (60.0, 10.0)])
def test_a_leader_that_has_been_stalled_for_longer_than_a_blip_holds_even_one_node(stalled: float, seconds: float):
    assert hold_for(HeartbeatHealth(nodes=4, silent=1, delay_seconds=0, stalled_seconds=stalled)).seconds == seconds


def test_a_manager_that_raft_still_hears_is_held_when_a_worker_is_not():
    queue = EvictionQueue()
    assert queue.take({"m1": 0.0, "w1": 0.0}, Hold(), now=14.0, live_managers={"m1"}) == ["w1"]
    assert queue.take({"m1": 0.0}, Hold(), now=15.0, live_managers={"m1"}) == ["m1"]


def test_holds_begin_again_when_evictions_resume_after_a_stop():
    queue, timed_out = EvictionQueue(), {"n1": 0.0}
    assert queue.take(timed_out, Hold(math.inf), uncommitted=0, now=1000.0) == []
    assert queue.take(timed_out, Hold(300.0), uncommitted=0, now=1299.0) == []
    assert queue.take(timed_out, Hold(300.0), uncommitted=0, now=1300.0) == ["n1"]


def test_the_longest_silent_nodes_go_first_and_uncommitted_evictions_count_against_the_rate():
    timed_out = {"a": 3.0, "b": 1.0, "c": 2.0}
    assert EvictionQueue().take(timed_out, Hold(), uncommitted=3, now=3.0) == ["b", "c"]
    assert EvictionQueue().take(timed_out, Hold(), uncommitted=6, now=3.0) == []


@given(st.lists(st.floats(0.0, 2.0), max_size=30))
def test_no_more_than_five_nodes_are_evicted_at_once_and_five_a_second_after_that(pauses: list[float]):
    queue, timed_out = EvictionQueue(), {f"n{number}": 0.0 for number in range(20)}
    now, total = 0.0, 0
    for pause in pauses:
        now += pause
        evicted = queue.take(timed_out, Hold(), uncommitted=0, now=now)
        total += len(evicted)
        assert len(evicted) <= 5
        assert total <= 5 + 5 * now + 1e-6
