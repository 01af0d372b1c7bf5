"""A task is released never before the last receipt and never after its deadline."""

from hypothesis import given
from hypothesis import strategies as st

from pyswarm.manager.core.dispatcher.networks.release import Releases

NODES = ("a", "b", "c")
TASK = ("a", "t")


def with_sessions() -> Releases:
    releases = Releases()
    for node in NODES:
        releases.opened(node, "s1")
    return releases


@given(st.lists(st.tuples(st.sampled_from(NODES), st.integers(0, 6))))
def test_a_task_is_released_with_the_last_receipt_for_the_update_that_removed_it(receipts: list[tuple[str, int]]):
    releases = with_sessions()
    hold = releases.hold([TASK], NODES, until=2.0)
    assert all(releases.request_receipt(node, "s1", 4) for node in NODES)
    assert not releases.request_receipt("a", "s1", 5)
    heard: set[str] = set()
    for node, sequence in receipts:
        was_held = heard != set(NODES)
        heard |= {node} if sequence >= 4 else set()
        is_held = heard != set(NODES)
        assert releases.received(node, "s1", sequence) == ([hold] if was_held and not is_held else [])
        assert bool(releases.held_on("a")) is is_held
    assert releases.expired(now=1.9) == []
    assert releases.expired(now=2.0) == ([hold] if heard != set(NODES) else [])
    assert (releases.held_on("a"), releases.next_deadline()) == ((), None)


def test_a_receipt_counts_only_for_a_message_that_its_session_has_sent():
    releases = with_sessions()
    hold = releases.hold([TASK], ["b"], until=2.0)
    assert releases.received("b", "s1", 99) == []
    releases.request_receipt("b", "s1", 7)
    releases.opened("b", "s2")
    assert releases.received("b", "s1", 7) == releases.closed("b", "s1") == releases.received("b", "s2", 7) == []
    assert releases.request_receipt("b", "s2", 1)
    assert releases.received("b", "s2", 1) == [hold]


def test_a_task_that_waits_already_keeps_its_deadline():
    releases = with_sessions()
    releases.hold([TASK], NODES, until=2.0)
    releases.hold([TASK], NODES, until=3.0)
    releases.expired(now=2.0)
    assert not releases.held_on("a")


def test_no_task_waits_for_a_node_without_a_session_or_for_one_that_was_removed():
    releases = with_sessions()
    releases.closed("b", "s1")
    assert releases.hold([TASK], ["b"], until=2.0) is None
    hold = releases.hold([TASK], ["b", "c"], until=2.0)
    assert releases.forget("c") == [hold]


def test_a_receipt_confirms_all_holds_before_its_request_and_no_later_one():
    releases = with_sessions()
    earlier = [releases.hold([("a", f"t{number}")], ["b", "c"], until=2.0) for number in range(3)]
    releases.request_receipt("b", "s1", 1)
    later = releases.hold([("a", "later")], ["b", "c"], until=2.0)
    releases.request_receipt("b", "s1", 2)
    releases.request_receipt("c", "s1", 1)
    assert releases.received("c", "s1", 1) == []
    assert releases.received("b", "s1", 1) == earlier
    assert set(releases.held_on("a")) == {"later"}
    assert releases.received("b", "s1", 2) == [later]


def test_no_receipt_is_requested_once_all_holds_have_ended():
    releases = with_sessions()
    releases.hold([TASK], NODES, until=2.0)
    releases.expired(now=2.0)
    assert not releases.request_receipt("b", "s1", 1)
