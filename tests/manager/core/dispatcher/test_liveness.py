"""Heartbeat timeouts: a dead node is detected in seconds, and a blip or a slow node is not mistaken for one."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.common.heartbeat_timing import (
    BEATS_PER_SECOND_MAX,
    LATENESS_SECONDS_MAX,
    NEW_LEADER_SECONDS,
    OUTAGE_RECONNECT_SECONDS,
    RECONNECTS_PER_SECOND,
    RESTART_SECONDS,
    grace_seconds,
)
from pyswarm.manager.core.dispatcher.liveness import Liveness


def even(table: Liveness, node_id: str = "n1", *, beats: int = 10) -> float:
    """Send a node's heartbeats on time; return the time of the last one."""
    table.register(node_id, "s1", now=0.0)
    now = 0.0
    for _ in range(beats):
        now += table.period_seconds
        assert table.beat(node_id, "s1", now=now)
    return now


def test_a_node_without_heartbeats_expires_once_after_the_grace_period():
    table = Liveness(0.5)
    last = even(table)
    assert table.next_deadline() == last + grace_seconds(0.5)
    assert table.expired(now=last + grace_seconds(0.5) - 0.01) == []
    assert table.expired(now=last + grace_seconds(0.5)) == ["n1"]
    assert table.expired(now=last + 60.0) == []


def test_a_dead_node_of_a_small_cluster_is_found_early_enough_to_replace_its_tasks_within_five_seconds():
    assert grace_seconds(0.5) <= 4.5


@pytest.mark.parametrize("blips", [2, 100])
def test_repeated_short_outages_take_no_node_down(blips: int):
    table = Liveness(0.5)
    now = even(table)
    for _ in range(blips):
        now += grace_seconds(0.5) - 0.01
        assert table.expired(now=now) == []
        table.beat("n1", "s1", now=now)


def test_a_node_with_late_heartbeats_gets_more_time_up_to_a_limit():
    table = Liveness(1.0)
    now = even(table)
    for number in range(20):
        now += 1.0 if number % 2 else 4.0
        table.beat("n1", "s1", now=now)
    deadline = table.next_deadline()
    assert deadline is not None
    assert deadline > now + grace_seconds(1.0) + 1
    assert table.expired(now=now + grace_seconds(1.0) + LATENESS_SECONDS_MAX) == ["n1"]


def test_the_period_grows_with_the_cluster_so_that_heartbeats_never_overrun_the_leader():
    table = Liveness(0.5)
    for number in range(5_000):
        table.register(f"n{number}", "s", now=0.0)
    assert table.period_seconds == 5_000 / BEATS_PER_SECOND_MAX


def test_a_node_is_held_to_the_period_it_was_sent_not_to_a_later_shorter_one():
    table = Liveness(0.5)
    for number in range(2_000):
        table.register(f"n{number}", "s", now=0.0)
    for number in range(2_000):
        table.beat(f"n{number}", "s", now=0.1)
    for number in range(1, 2_000):
        table.forget(f"n{number}")
    assert table.period_seconds == 0.5
    assert table.next_deadline() == pytest.approx(0.1 + grace_seconds(2_000 / BEATS_PER_SECOND_MAX))


def test_a_new_session_invalidates_the_previous_one():
    table = Liveness(1.0)
    table.register("n1", "s1", now=0.0)
    table.register("n1", "s2", now=1.0)
    assert not table.beat("n1", "s1", now=1.5)
    assert table.beat("n1", "s2", now=1.5)
    assert not table.is_current("n1", "s1")


def test_a_new_leader_gives_every_node_time_to_reconnect():
    table = Liveness(1.0)
    table.expect(["n1"], now=0.0)
    timeout = grace_seconds(1.0) + NEW_LEADER_SECONDS + 1 / RECONNECTS_PER_SECOND
    assert table.expired(now=timeout - 0.1) == []
    assert table.expired(now=timeout + 0.001) == ["n1"]


def test_after_a_manager_outage_nodes_get_time_for_their_reconnect_backoff():
    table = Liveness(0.5)
    table.expect(["back", "lost", "led"], now=0.0, after_outage=["back", "lost"])
    timeout = OUTAGE_RECONNECT_SECONDS + 3 / RECONNECTS_PER_SECOND
    assert table.expired(now=timeout - 0.01) == ["led"]
    table.register("back", "s1", now=timeout - 0.01)
    assert table.expired(now=timeout) == ["lost"]
    assert table.expired(now=timeout + grace_seconds(0.5)) == ["back"], "what it was excused for is over"


@pytest.mark.long
def test_a_new_leader_of_many_nodes_waits_for_as_long_as_it_needs_to_open_their_sessions():
    table, nodes = Liveness(0.5), [f"n{number:04}" for number in range(5000)]
    table.expect(nodes, now=0.0)
    for at, node in enumerate(nodes):
        now = at / RECONNECTS_PER_SECOND
        # Those that came back and fell silent are found all the same.
        assert set(table.expired(now=now)) <= set(nodes[:at])
        table.register(node, "s", now=now)


def test_an_agent_that_is_restarted_on_purpose_has_longer_to_come_back():
    table = Liveness(0.5)
    last = even(table)
    table.pause("n1", now=last)
    assert table.beat("n1", "s1", now=last + 0.01), "one that was on its way"
    assert table.expired(now=last + RESTART_SECONDS - 0.01) == []
    assert table.expired(now=last + RESTART_SECONDS) == ["n1"]


def test_a_restart_grace_period_ends_with_the_next_session():
    table = Liveness(0.5)
    table.pause("n1", now=even(table))
    last = even(table)
    assert table.expired(now=last + grace_seconds(0.5)) == ["n1"]


def test_a_node_that_disconnected_gracefully_does_not_expire():
    table = Liveness(1.0)
    table.register("n1", "s1", now=0.0)
    table.forget("n1")
    assert table.expired(now=100.0) == []
    assert table.next_deadline() is None


@pytest.mark.long
@given(
    steps=st.lists(
        st.tuples(
            st.sampled_from(["register", "beat", "forget", "expect", "look"]),
            st.sampled_from(["n1", "n2", "n3"]),
            st.floats(0.0, 3.0),
        ),
        max_size=60,
    )
)
def test_whatever_happened_a_node_expires_exactly_at_its_own_deadline(steps: list[tuple[str, str, float]]):
    table = Liveness(0.5)

    def deadlines() -> dict[str, float]:
        return {id: table._deadline(state) for id, state in table._nodes.items() if id not in table.timed_out_at}

    now = 0.0
    for action, node_id, seconds in steps:
        now += seconds
        if action == "register":
            table.register(node_id, "s", now=now)
        elif action == "beat":
            table.beat(node_id, "s", now=now)
        elif action == "forget":
            table.forget(node_id)
        elif action == "expect":
            table.expect([node_id], now=now)
        else:
            # Each node is checked individually, without the heap that avoids checking all of them.
            late = sorted(id for id, deadline in deadlines().items() if deadline <= now)
            assert table.expired(now=now) == late
        earliest = min(deadlines().values(), default=None)
        assert table.next_deadline() == earliest


def test_a_restart_may_take_longer_where_the_period_was_set_for_slow_machines():
    table = Liveness(30.0)
    table.register("n1", "s1", now=0.0)
    table.pause("n1", now=0.0)
    assert (table.expired(now=179.0), table.expired(now=180.0)) == ([], ["n1"])


def table_of(size: int) -> Liveness:
    table = Liveness(0.5)
    for number in range(size):
        table.register(f"n{number}", "s", now=0.0)
    return table


def delay_at(table: Liveness, now: float) -> float:
    table.update_delay(now=now)
    return table.health(now=now).delay_seconds


def test_a_node_that_is_heard_after_its_timeout_keeps_its_session_and_can_time_out_again():
    table = table_of(1)
    assert table.expired(now=60.0) == ["n0"]
    assert table.beat("n0", "s", now=60.0)
    assert not table.timed_out_at
    assert table.expired(now=120.0) == ["n0"]


def test_nodes_count_as_silent_before_they_time_out_unless_they_announced_a_restart():
    table = table_of(4)
    table.beat("n0", "s", now=2.0)
    table.pause("n1", now=0.0)
    assert (table.expired(now=3.0), table.health(now=3.0).silent) == ([], 2)


def test_nodes_that_have_not_reached_a_new_leader_are_silent_when_the_first_that_did_times_out():
    table = Liveness(0.5)
    table.expect([f"n{number}" for number in range(20)], now=0.0)
    table.register("n0", "s", now=0.0)
    table.register("n1", "s", now=3.0)
    now = grace_seconds(0.5)
    assert (table.expired(now=now), table.health(now=now).silent) == (["n0"], 19)


def test_the_delay_is_what_three_nodes_were_late_by_within_the_window():
    table = table_of(5)
    for now in (10.0, 15.0, 20.0):
        table.beat("n0", "s", now=now)
    table.beat("n1", "s", now=20.0)
    assert delay_at(table, 20.0) == 0
    table.register("n2", "s2", now=21.0)
    assert delay_at(table, 21.0) == 9.5
    assert delay_at(table, 50.0) == 0


def test_a_stall_of_the_leader_makes_heartbeats_late_but_times_no_node_out():
    table = table_of(3)
    table.note_stall(10.0, now=0.0)
    for number in range(3):
        table.beat(f"n{number}", "s", now=0.5)
    assert (delay_at(table, 0.5), table.expired(now=0.5)) == (10.0, [])
    assert [table.health(now=now).stalled_seconds for now in (29.0, 30.0)] == [10.0, 0.0]


def test_nodes_that_reach_a_new_leader_slowly_count_as_late_although_none_timed_out():
    table, nodes = Liveness(0.5), [f"n{number}" for number in range(1000)]
    table.expect(nodes, now=0.0)
    for node in nodes[:10]:
        table.register(node, "s", now=16.0)
    assert (table.expired(now=16.0), delay_at(table, 16.0)) == ([], 16.0 - NEW_LEADER_SECONDS - 4.0)


def test_when_the_period_is_lengthened_no_node_is_held_to_the_shorter_one():
    table = table_of(600)
    for number in range(6):
        table.beat(f"n{number}", "s", now=6.0)
    table.update_delay(now=6.0)
    assert table.period_seconds == 10.0
    assert table.next_deadline() == grace_seconds(10.0)


def test_a_longer_configured_period_holds_for_a_node_whose_last_report_is_not_answered_yet():
    table = Liveness(0.5)
    last = even(table)
    table.set_period(20.0)
    assert table.next_deadline() == last + grace_seconds(20.0)

    table.set_period(0.5)
    assert table.next_deadline() == last + grace_seconds(20.0)
