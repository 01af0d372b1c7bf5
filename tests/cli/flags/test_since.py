"""The ages that `--since` and `--until` take."""

import pytest

from pyswarm.cli.flags.since import parse_since


@pytest.mark.parametrize(("text", "hours"), [("90m", 1.5), ("3d", 72), ("1w2h", 170)])
def test_an_age_may_have_days_and_weeks(text: str, hours: float) -> None:
    assert parse_since(text, now=1e9) == 1e9 - hours * 3600
