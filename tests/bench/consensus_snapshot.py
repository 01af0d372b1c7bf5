"""Measure what a snapshot of 100,000 objects of 1 KiB costs a leader that keeps serving writes.

Three managers' stores hold the objects, and 16 writers update them at the leader. The snapshot is paused and resumed in
alternating seconds, because separate runs with and without a snapshot differ far more by the machine's other load than
by the snapshot.
"""

import statistics
from typing import Any

from consensus_group import Group, Process

LOAD = {"outstanding": 16, "value_bytes": 1024, "changes": 1}


def cost(group: Group, *, snapshots: int, objects: int) -> dict[str, float]:
    """Return the share of the write rate that remains, the leader's longest loop stalls and its longest Raft steps."""
    leader = group.leader()
    # The first run creates the objects.
    _rate(leader, objects)
    kept: list[float] = []
    calm: list[dict[str, Any]] = []
    busy: list[dict[str, Any]] = []
    for _ in range(snapshots):
        before = leader.ask("watch")["snapshot"]
        leader.ask("snapshot")
        seen = {"snapshot": before}
        while seen["snapshot"] == before:
            leader.ask("stand still")
            without = _rate(leader, objects)
            calm.append(leader.ask("watch"))
            leader.ask("go on")
            kept.append(_rate(leader, objects) / without)
            seen = leader.ask("watch")
            busy.append(seen)
    return {
        "snapshot_rate_kept": round(statistics.mean(kept), 3),
        "snapshot_rate_kept_error": round(statistics.stdev(kept) / len(kept) ** 0.5, 3),
        "snapshot_seconds": round(len(kept) / snapshots),
        "snapshot_tick_max_ms": round(max(seen["step_ms"] for seen in busy), 1),
        "snapshot_pause_max_ms": round(max(seen["pause_ms"] for seen in busy), 1),
        "snapshot_tick_max_ms_without": round(max(seen["step_ms"] for seen in calm), 1),
        "snapshot_pause_max_ms_without": round(max(seen["pause_ms"] for seen in calm), 1),
    }


def _rate(leader: Process, objects: int) -> float:
    rate: float = leader.ask("load", seconds=1.0, objects=objects, **LOAD)["rate"]
    return rate
