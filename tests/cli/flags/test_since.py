"""The ages that `--since` and `--until` take."""

from typing import Any

import pytest

from pyswarm.cli.flags.since import parse_since


@pytest.mark.parametrize(("text", "hours"), [("90m", 1.5), ("3d", 72), ("1w2h", 170)])
def test_an_age_may_have_days_and_weeks(text: str, hours: float) -> None:
    assert parse_since(text, now=1e9) == 1e9 - hours * 3600


@pytest.mark.parametrize("command", ["service", "stack"])
def test_a_range_of_logs_that_ends_before_it_begins_is_refused(pyswarm: Any, command: str) -> None:
    assert "--since is later than --until" in pyswarm.fails(command, "logs", "--since=1h", "--until=2h", "shop")
