"""A replica's age, and the snapshots that a primary keeps."""

import pytest

from pyswarm.agent_runtime.pool.replication.state import (
    HOLD_SECONDS,
    Replica,
    ReplicationState,
    Timestamp,
    age_seconds,
    with_hold,
    without_expired_holds,
    without_superseded_replica,
)


@pytest.mark.parametrize(
    ("now", "expected"),
    [
        pytest.param(Timestamp("a", 130, 900), 30, id="clock set back"),
        pytest.param(Timestamp("a", 130, 1500), 500, id="machine suspended"),
        pytest.param(Timestamp("b", 20, 1090), 90, id="reboot"),
        pytest.param(Timestamp("b", 20, 1010), None, id="reboot with a clock that is behind"),
    ],
)
def test_the_age_is_the_largest_that_a_clock_shows(now: Timestamp, expected: float | None) -> None:
    assert age_seconds(Timestamp("a", 100, 1000), now) == expected


def test_failed_moves_do_not_displace_the_standby_s_parent() -> None:
    state = with_hold(ReplicationState(), "standby", ["base"], now=0, interval_seconds=3600)
    for number in range(3):
        state = with_hold(state, f"node{number}", [f"move{number}"], now=number, interval_seconds=0)
    assert state.kept_uuids == {"base", "move2"}


def test_idle_rounds_renew_a_hold_before_it_expires() -> None:
    state = ReplicationState()
    for now in range(0, 3 * int(HOLD_SECONDS), 3600):
        state = with_hold(state, "standby", ["base"], now=now, interval_seconds=3600)
        assert without_expired_holds(state, now=now + 3600) == state


REPLICA = Replica("last", epoch=2, requested_at=Timestamp("a", 0, 0))


@pytest.mark.parametrize(("granted_epoch", "kept"), [(1, {"last"}), (2, {"last"}), (3, set())])
def test_a_replica_is_dropped_only_if_this_node_has_been_the_primary_since(granted_epoch: int, kept: set[str]) -> None:
    assert without_superseded_replica(ReplicationState(REPLICA), granted_epoch=granted_epoch).kept_uuids == kept
    assert without_superseded_replica(ReplicationState(), granted_epoch=granted_epoch) == ReplicationState()


def test_a_hold_is_replaced_when_its_snapshots_change_and_renewed_when_half_expired() -> None:
    def hold(state: ReplicationState, uuid: str, now: float) -> ReplicationState:
        return with_hold(state, "standby", [uuid], now=now, interval_seconds=0)

    state = hold(ReplicationState(), "first", 0)
    assert hold(state, "first", 1) is state
    assert hold(state, "second", 1).kept_uuids == {"second"}
    assert [each.expires_at for each in hold(state, "first", HOLD_SECONDS).holds] == [2 * HOLD_SECONDS]


def test_a_hold_ends_when_its_peer_has_stopped_pulling() -> None:
    state = with_hold(ReplicationState(), "standby", ["base"], now=0, interval_seconds=0)
    assert [without_expired_holds(state, now=now).kept_uuids for now in (1, HOLD_SECONDS)] == [{"base"}, set()]
