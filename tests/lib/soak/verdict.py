"""Decide from a run's readings what grows with the number of operations. Pure.

A series is one gauge of one subject, and for a daemon of one process. Its first third is the warm-up, and the rest is
cut into three windows. A window's floor is its lowest value, which work in progress and sawteeth do not raise.
The series leaks if all of these hold:

- The floor rises twice by more than the gauge's noise. A pool that grows once raises it once.
- The second rise is at least a quarter of the first. A cache that fills up levels off.
- The last floor is above three quarters of the first window's values. Scatter makes floors rise by chance.

What is still filling at the end of a run needs a documented bound (`rules.py`), and must stay below it.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import pairwise
from typing import NamedTuple

WINDOWS = 3
WINDOW_READINGS_MIN = 2
LONG_WINDOW_READINGS = 8
"""The floor of a shorter window is not reliable, and has the `short_noise` of its rule."""


class Reading(NamedTuple):
    """`life` tells the processes of one daemon apart. `history_events` is how full a manager's watch history is."""

    cycle: int
    host: str
    subject: str
    gauge: str
    value: int
    life: str = ""
    history_events: int = 0


@dataclass(frozen=True, kw_only=True)
class Rule:
    """`noise` is the rise between two windows that does not count. A series with a `bound` may grow up to it, and
    `reason` says where the bound comes from. `per_history_event` is the part of a value that each such event explains.
    """

    noise: int = 0
    short_noise: int = 1
    bound: int | None = None
    reason: str = ""
    per_history_event: int = 0


class Outcome(Enum):
    STEADY = "steady"
    FILLING = "below its bound"
    TOO_SHORT = "too few samples"
    LEAK = "LEAK"
    OVER_BOUND = "OVER ITS BOUND"


@dataclass(frozen=True)
class Finding:
    """`floors` has one value for each window, or none if the series is too short."""

    readings: Sequence[Reading]
    rule: Rule
    outcome: Outcome
    floors: tuple[int, ...] = ()

    @property
    def is_failure(self) -> bool:
        return self.outcome in (Outcome.LEAK, Outcome.OVER_BOUND)


def judge(readings: Iterable[Reading], rule_of: Callable[[Reading], Rule]) -> list[Finding]:
    """Return a finding for each series. The readings are in the order of their cycles."""
    series = defaultdict[tuple[str, ...], list[Reading]](list)
    for reading in readings:
        series[reading.host, reading.subject, reading.gauge, reading.life].append(reading)
    return [judge_series(each, rule_of(each[0])) for each in series.values()]


def judge_series(readings: Sequence[Reading], rule: Rule) -> Finding:
    windows = _windows(readings[len(readings) // 3 :])
    floors = tuple(min(reading.value for reading in window) for window in windows)
    if rule.bound is not None and _stays_above(readings, rule.bound):
        return Finding(readings, rule, Outcome.OVER_BOUND, floors)
    if not windows:
        return Finding(readings, rule, Outcome.TOO_SHORT)
    noise = rule.noise if len(windows[0]) >= LONG_WINDOW_READINGS else max(rule.noise, rule.short_noise)
    unexplained = [[each.value - each.history_events * rule.per_history_event for each in window] for window in windows]
    if not _grows(unexplained, noise):
        return Finding(readings, rule, Outcome.STEADY, floors)
    return Finding(readings, rule, Outcome.LEAK if rule.bound is None else Outcome.FILLING, floors)


def _windows(readings: Sequence[Reading]) -> list[Sequence[Reading]]:
    """Return windows of equal length that end with the last reading."""
    length = len(readings) // WINDOWS
    if length < WINDOW_READINGS_MIN:
        return []
    return [readings[start : start + length] for start in range(len(readings) % WINDOWS, len(readings), length)]


def _grows(windows: Sequence[Sequence[int]], noise: int) -> bool:
    first, middle, last = map(min, windows)
    upper_quartile = sorted(windows[0])[len(windows[0]) * 3 // 4]
    keeps_rising = min(middle - first, last - middle) > noise and 4 * (last - middle) >= middle - first
    return keeps_rising and last > upper_quartile


def _stays_above(readings: Sequence[Reading], bound: int) -> bool:
    """Bounds are enforced periodically, so a single reading may exceed one."""
    return any(min(first.value, second.value) > bound for first, second in pairwise(readings))
