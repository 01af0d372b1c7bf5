"""The cost of each phase of a scale run, as human-readable rows and as named figures for the last line."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from lib.scale.probe import percentile

HEADER = (
    f"{'phase':10} {'s':>7} {'entries/s':>9} {'reports/s':>9} {'api p50':>8} {'p99':>8} {'max':>8}  "
    "cpu of each + agents / RSS MiB"
)


@dataclass
class Phase:
    """What one phase cost: seconds, processor time of each manager and of all agents, entries and reports committed."""

    name: str
    seconds: float
    cpu: list[float]
    agents_cpu: float
    rss_mib: list[int]
    entries: int
    reports: int
    api_seconds: dict[str, list[float]]
    failure: str = ""
    """Why the phase did not complete; "" when it did."""

    @property
    def api_all(self) -> list[float]:
        return [seconds for kind in self.api_seconds.values() for seconds in kind]

    def __str__(self) -> str:
        api = self.api_all
        row = (
            f"{self.name:10} {self.seconds:7.1f} "
            f"{self.entries / self.seconds:9.0f} {self.reports / self.seconds:9.0f} "
            f"{percentile(api, 50):8.3f} {percentile(api, 99):8.3f} {max(api, default=0):8.3f}  "
            f"{'/'.join(f'{part:.2f}' for part in self.cpu)} + {self.agents_cpu:.2f} "
            f"{'/'.join(map(str, self.rss_mib))}"
        )
        return f"{row}\n{self.name} DID NOT COME THROUGH: {self.failure}" if self.failure else row


def calls_of(phases: Sequence[Phase]) -> dict[str, list[float]]:
    """Return how long calls took in all phases, by kind."""
    calls: dict[str, list[float]] = {}
    for phase in phases:
        for kind, seconds in phase.api_seconds.items():
            calls.setdefault(kind, []).extend(seconds)
    return calls


def print_calls(phases: Sequence[Phase], failures: Sequence[str]) -> None:
    for kind, seconds in sorted(calls_of(phases).items()):
        p50, p99 = percentile(seconds, 50), percentile(seconds, 99)
        print(f"  {kind:14} {len(seconds):6} calls, p50 {p50:.3f}, p99 {p99:.3f} s")
    for failure, times in Counter(failures).items():
        print(f"  failed {times} times: {failure}")


def figures_of(phases: Sequence[Phase], *, tasks: int, dispatch_seconds: list[float]) -> dict[str, Any]:
    """Return the named figures of the phases that ran; a phase that did not complete has None and is marked as such."""
    done = {phase.name: phase for phase in phases if not phase.failure}
    fill, rest = done.get("fill"), done.get("rest")
    every_call = [value for kind in calls_of(phases).values() for value in kind]
    return {
        "api_p50_s": round(percentile(every_call, 50), 4),
        "api_p99_s": round(percentile(every_call, 99), 3),
        "api_p99_by_phase_s": {phase.name: round(percentile(phase.api_all, 99), 3) for phase in phases},
        "not_through": {phase.name: phase.failure for phase in phases if phase.failure},
        "fill_tasks_per_s": round(tasks / fill.seconds) if fill else None,
        "dispatch_p50_s": round(percentile(dispatch_seconds, 50), 3) if fill else None,
        "dispatch_p99_s": round(percentile(dispatch_seconds, 99), 3) if fill else None,
        "rest_leader_cpu": rest.cpu[0] if rest else None,
        **{f"{name}_s": round(done[name].seconds, 1) if name in done else None for name in PHASES if name != "rest"},
        "manager_rss_mib": max((mib for phase in phases for mib in phase.rss_mib), default=0),
    }


PHASES = ("join", "fill", "rest", "update", "failures")
"""In their order; each needs those before it, except that nothing needs rest or an update."""
