"""The gray nemesis's check accepts a repair or a report in time, and nothing else."""

from dataclasses import replace

import pytest
from lib.gray.promise import Observation, violations

REPAIRED = Observation(repaired_seconds=5.0, started_seconds=6.0)


@pytest.mark.parametrize("changes", [{}, {"repaired_seconds": None, "reported_seconds": 29.0}])
def test_a_timely_repair_or_report_passes(changes: dict) -> None:
    assert list(violations(replace(REPAIRED, **changes))) == []


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"repaired_seconds": None}, "neither repaired nor reported"),
        ({"repaired_seconds": 31.0, "reported_seconds": 30.5}, "neither repaired nor reported"),
        ({"has_remedy": False}, "without a remedy"),
        ({"started_seconds": None}, "did not start"),
        ({"tasks_while_reported": 1}, "new tasks"),
        ({"replaced_tasks": 2}, "were replaced"),
        ({"nodes_down": ("w1",)}, "declared down: w1"),
        ({"has_recovered": False}, "did not recover"),
    ],
)
def test_each_kind_of_violation_is_named(changes: dict, expected: str) -> None:
    (violation,) = violations(replace(REPAIRED, **changes))
    assert expected in violation
