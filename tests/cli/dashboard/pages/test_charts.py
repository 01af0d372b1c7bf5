"""Charts: axes with units, gaps for missing samples, and deploy marks."""

import math
import re

import pytest

from pyswarm.cli.dashboard.pages.charts import Series, Unit, axis_maximum, plot

NOW = 3000.0


def chart(values: list[float], unit: Unit = "cores", *, deploys: tuple[float, ...] = (), capacity: float = 0) -> str:
    times = [NOW - 30 * index for index in reversed(range(len(values)))]
    return str(plot(Series(times, values, 30), unit, now=NOW, deploys=deploys, capacity=capacity))


def line(svg: str) -> str:
    return re.findall(r'class="line" d="([^"]*)"', svg)[0]


def labels(svg: str) -> list[str]:
    return [label.replace("\N{MINUS SIGN}", "-") for label in re.findall(r">([^<>]*)</text>", svg)]


def test_a_missing_sample_is_a_gap_and_a_lone_sample_a_dot() -> None:
    assert line(chart([1, 2, math.nan, 1])) == "M75.0 50.0L83.3 0.0M100.0 50.0h0"


def test_a_current_history_reaches_the_right_edge_and_an_old_one_does_not() -> None:
    series = Series([NOW - 29, NOW + 1], [1, 1], 30)
    current = str(plot(series, "cores", now=NOW + 40, deploys=[NOW + 20]))
    assert (line(current), re.findall(r'cx="([^"]*)"', current)) == ("M91.7 0.0L100.0 0.0", ["100.00%"])
    assert line(str(plot(series, "cores", now=NOW + 180))) == "M41.9 0.0L50.3 0.0"


def test_without_samples_there_is_no_line() -> None:
    assert "No samples yet" in chart([math.nan] * 3)
    assert "No samples yet" in chart([])


def test_axes_have_units_and_the_time_axis_grows_with_the_history() -> None:
    assert labels(chart([0.3, 1.4])) == ["2 cores", "1", "0", "-6 min", "-3 min", "now"]
    assert labels(chart([700 * 2**20] * 100, "bytes"))[:4] == ["1 GiB", "512 MiB", "0", "-60 min"]
    assert labels(chart([1], capacity=8))[0] == "8 cores"
    assert labels(chart([9], capacity=8))[0] == "10 cores"


def test_only_deploys_within_the_time_axis_are_marked() -> None:
    assert re.findall(r'cx="([^"]*)"', chart([1, 1], deploys=(NOW - 900, NOW - 180))) == ["50.00%"]


@pytest.mark.parametrize(
    ("highest", "unit", "expected"),
    [(0, "cores", 0.02), (0.31, "cores", 0.4), (0, "tasks", 2), (5, "tasks", 6), (0, "bytes", 2**20)],
)
def test_the_value_axis_ends_at_a_round_number(highest: float, unit: Unit, expected: float) -> None:
    assert axis_maximum(highest, unit) == pytest.approx(expected)
