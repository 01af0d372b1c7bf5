"""Sessions batch more only while new tasks keep coming for many nodes."""

from pyswarm.manager.core.dispatcher.placement_pressure import FACTOR_MAX, MESSAGES_PER_SECOND, PlacementPressure

SESSIONS = 5_000


def after(messages: int, *, per_second: float) -> tuple[PlacementPressure, float]:
    pressure = PlacementPressure()
    for number in range(1, messages + 1):
        pressure.count_message(now=number / per_second, sessions=SESSIONS)
    return pressure, messages / per_second


def test_one_message_to_every_node_at_once_causes_no_pressure():
    pressure, now = after(SESSIONS, per_second=100_000)
    assert pressure.factor(now=now, sessions=SESSIONS) == 1


def test_a_moderate_rate_causes_no_pressure_however_long_it_lasts():
    pressure, now = after(4 * SESSIONS, per_second=MESSAGES_PER_SECOND)
    assert pressure.factor(now=now, sessions=SESSIONS) == 1


def test_the_pressure_of_a_high_rate_is_bounded_and_ends_soon_after_it():
    pressure, now = after(6 * SESSIONS, per_second=4 * MESSAGES_PER_SECOND)
    assert round(pressure.factor(now=now, sessions=SESSIONS), 6) == FACTOR_MAX
    assert pressure.factor(now=now + SESSIONS / MESSAGES_PER_SECOND + 0.1, sessions=SESSIONS) == 1
