"""Times as messages show them."""

from datetime import datetime, timedelta, timezone

from pyswarm.common.values.human import utc_time


def test_a_time_is_shown_in_utc_and_not_rounded_up() -> None:
    assert utc_time(86399.9) == "1970-01-01 23:59:59 UTC"
    assert utc_time(86399.9, with_seconds=False) == "1970-01-01 23:59 UTC"
    assert utc_time(datetime(2026, 1, 1, 1, tzinfo=timezone(timedelta(hours=2)))) == "2025-12-31 23:00:00 UTC"
