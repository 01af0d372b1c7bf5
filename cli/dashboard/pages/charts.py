"""Charts, sparklines and meters as inline SVG. A missing sample is NaN, and is drawn as a gap.

A chart stretches to any width without distorting its text: labels are placed by percentages, and only the nested
`<svg>` with the line is scaled.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final, Literal

import htpy as h
from msgspec import Struct

from pyswarm.cli.dashboard.pages import figures
from pyswarm.common.values.human import plural

Unit = Literal["cores", "bytes", "tasks"]
Point = tuple[float, float]

_WINDOWS_MINUTES: Final = (6, 20, 40, 60)
"""The time axis uses the shortest of these windows that fits the history. A new leader starts an empty history."""
_GAP_STEPS: Final = 1.75
"""Samples more than this many steps apart are not connected, because a sample between them is missing."""
_HIGH_RATIO: Final = 0.9
_FORMATS: Final[dict[Unit, Callable[[float], str]]] = {
    "cores": lambda value: f"{figures.cores(value)} cores",
    "bytes": figures.memory,
    "tasks": lambda value: plural(round(value), "task"),
}


class Series(Struct, frozen=True):
    """One value for each of `times`, which are seconds since the epoch and about `step_seconds` apart."""

    times: Sequence[float]
    values: Sequence[float]
    step_seconds: float

    @property
    def samples(self) -> list[Point]:
        return [(time, value) for time, value in zip(self.times, self.values, strict=False) if math.isfinite(value)]


def plot(series: Series, unit: Unit, *, now: float, deploys: Sequence[float] = (), capacity: float = 0.0) -> h.Node:
    """Return a chart with its axes. The value axis starts at zero, and ends at `capacity` if that is given."""
    samples = series.samples
    if not samples:
        return h.p(".plot-empty")["No samples yet"]
    step = max(series.step_seconds, 1.0)
    end = series.times[-1]
    if now - end > _GAP_STEPS * step:  # until then, the next sample is not late and no gap is drawn
        end = math.ceil(now / step) * step  # round to whole steps, or the chart would change every second
    minutes = next((m for m in _WINDOWS_MINUTES if end - m * 60 <= series.times[0]), _WINDOWS_MINUTES[-1])
    start = end - minutes * 60
    highest = max(value for _, value in samples)
    top = capacity if highest <= capacity > 0 else axis_maximum(highest, unit)

    def x(time: float) -> float:
        return (time - start) / (end - start) * 100

    visible = [(time, value) for time, value in samples if time >= start]
    runs = [[(x(time), 100 - value / top * 100) for time, value in run] for run in _runs(visible, step)]
    width = step / (end - start) * 100
    format_value = _FORMATS[unit]
    return h.svg(".plot", role="img", aria_label=f"The last {minutes} minutes; at most {format_value(highest)}")[
        _value_axis(top, unit),
        _time_axis(minutes),
        _stretched(_paths(runs, is_stepped=unit == "tasks")),
        [
            h.rect(".sample", x=f"{x(time) - width / 2:.2f}%", width=f"{width:.2f}%", height="100%")[
                h.title[f"{format_value(value)}, {figures.age(time, end)}"]
            ]
            for time, value in visible
        ],
        [_deploy_mark(x(min(time, end)), figures.age(time, end)) for time in deploys if time >= start],
    ]


def axis_maximum(highest: float, unit: Unit) -> float:
    """Return the smallest round number that is at least `highest`, and whose half is round too."""
    if unit == "bytes":
        return float(2 ** math.ceil(math.log2(max(highest, 2**20))))
    highest = max(highest, 2 if unit == "tasks" else 0.02)
    magnitude = 10.0 ** math.floor(math.log10(highest))
    return next(factor * magnitude for factor in (1, 2, 4, 6, 8, 10) if factor * magnitude >= highest)


def sparkline(series: Series, *, capacity: float, points: int) -> h.Node:
    """Return the last `points` steps without axes, on a scale from zero to `capacity`."""
    samples = series.samples
    if len(samples) < 2 or capacity <= 0:
        return h.span(".sparkline")
    step, end = max(series.step_seconds, 1.0), series.times[-1]
    span = max(min(step * (points - 1), end - series.times[0]), 1.0)
    runs = [
        [(100 - (end - time) / span * 100, 100 - min(value / capacity, 1) * 100) for time, value in run]
        for run in _runs([sample for sample in samples if end - sample[0] <= span], step)
    ]
    return _stretched(_paths(runs, is_stepped=False), "sparkline")


def meter(ratio: float | None, *, reserved_ratio: float = 0.0, kind: str = "") -> h.Node:
    """Return a bar that is filled to `ratio`, with a tick at what is reserved."""
    is_high = not kind and ratio is not None and ratio >= _HIGH_RATIO
    tick = _percentage(reserved_ratio)
    return h.svg(class_=["meter", kind, {"high": is_high, "unknown": ratio is None}], aria_hidden="true")[
        h.rect(width=_percentage(ratio), height="100%", rx=3) if ratio else None,
        h.line(x1=tick, x2=tick, y1="-40%", y2="140%") if reserved_ratio else None,
    ]


def _percentage(ratio: float) -> str:
    return f"{min(max(ratio, 0.01), 1):.0%}"


def _runs(samples: Sequence[Point], step_seconds: float) -> Iterator[list[Point]]:
    """Split the samples at each gap."""
    run: list[Point] = []
    for sample in samples:
        if run and sample[0] - run[-1][0] > _GAP_STEPS * step_seconds:
            yield run
            run = []
        run.append(sample)
    if run:
        yield run


def _paths(runs: Sequence[Sequence[Point]], *, is_stepped: bool) -> h.Node:
    lines, areas = [], []
    for (first_x, first_y), *rest in runs:
        moves = "".join(f"H{x:.1f}V{y:.1f}" if is_stepped else f"L{x:.1f} {y:.1f}" for x, y in rest)
        lines.append(f"M{first_x:.1f} {first_y:.1f}{moves or 'h0'}")  # a line of no length is drawn as a dot
        areas.append(f"M{first_x:.1f} 100V{first_y:.1f}{moves}V100z")
    return [h.path(".area", d="".join(areas)), h.path(".line", d="".join(lines))]


def _stretched(paths: h.Node, kind: str = "") -> h.Node:
    return h.svg(class_=kind or None, viewBox="0 0 100 100", preserveAspectRatio="none", aria_hidden="true")[paths]


def _value_axis(top: float, unit: Unit) -> Iterator[h.Node]:
    for y, value in ((0, top), (50, top / 2), (100, 0.0)):
        yield h.line(".grid", x1="0", x2="100%", y1=f"{y}%", y2=f"{y}%")
        label = figures.memory(value) if unit == "bytes" and value else f"{value:,g}"
        if unit != "bytes" and y == 0:
            label += " core" if unit == "cores" and value == 1 else f" {unit}"
        yield h.text(x="-8", y=f"{y}%", dy="4", text_anchor="end")[label]


def _time_axis(minutes: int) -> Iterator[h.Node]:
    for x, ago, anchor in (("0", minutes, "start"), ("50%", minutes // 2, "middle"), ("100%", 0, "end")):
        yield h.text(x=x, y="100%", dy="17", text_anchor=anchor)[f"\N{MINUS SIGN}{ago} min" if ago else "now"]


def _deploy_mark(x: float, age: str) -> h.Node:
    position = f"{x:.2f}%"
    return h.g(".deploy")[
        h.title[f"Deployed {age}"],
        h.line(x1=position, x2=position, y1="0", y2="100%"),
        h.circle(cx=position, cy="0", r="3.5"),
    ]
