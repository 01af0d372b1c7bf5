"""The noise of each gauge, and the bounds of what may still be filling when a run ends (docs/reference/growth.md)."""

from fnmatch import fnmatchcase

from lib.soak.verdict import Reading, Rule

KIB, MIB = 1 << 10, 1 << 20
LOG_ARCHIVE_MIB = 4
"""The hosts' `logs.archive-size`. The workload `logs` leaves more than that behind in every cycle."""


def _records(subject: str, count: int, reason: str) -> tuple[tuple[str, str, Rule], ...]:
    """Return the rules for a kind of small object of which the store keeps the newest `count`."""
    return (
        (subject, "objects", Rule(bound=count, reason=reason)),
        (subject, "bytes", Rule(bound=count * KIB, reason=reason)),
    )


_RULES: tuple[tuple[str, str, Rule], ...] = (
    # Resident memory follows the heap's fragmentation. The heap in use and Python's blocks are the finer gauges.
    ("*", "memory", Rule(noise=4 * MIB, short_noise=24 * MIB, per_history_event=4 * KIB)),
    ("*", "heap", Rule(noise=1 * MIB, short_noise=6 * MIB, per_history_event=1 * KIB)),
    ("*", "Python blocks", Rule(noise=2000, short_noise=10_000, per_history_event=50)),
    ("*", "threads", Rule(noise=1, short_noise=2)),
    ("disk", "percent used", Rule(bound=90, reason="images are removed above 85%")),
    ("store/release", "most of one stack", Rule(bound=12, reason="ten, the current one and the rollback target")),
    ("store/image", "most of one name", Rule(bound=12, reason="one for each release")),
    *_records("store/location", 1000, "the host paths of removed services"),
    *_records("store/owner", 7500, "the owners of unused volumes"),
    *_records("store/removed_user", 1000, "removed users"),
    ("runtime/removed-volumes", "entries", Rule(bound=2000, reason="markers of removed volumes")),
    ("runtime/restic-cache", "entries", Rule(bound=1000, reason="three times 256 directories, which stay when empty")),
    ("runtime/log-archive", "bytes", Rule(bound=LOG_ARCHIVE_MIB * MIB + 256 * KIB, reason="logs.archive-size")),
    ("runtime/log-archive", "entries", Rule(bound=LOG_ARCHIVE_MIB * 256, reason="each counts as at least 4 KiB")),
    ("worker/tasks", "bytes", Rule(bound=5 * MIB, reason="compacted at 4 MiB of garbage")),
    ("worker/networks.log", "bytes", Rule(bound=512 * KIB, reason="compacted at 256 KiB of garbage")),
    ("worker/network.json", "bytes", Rule(bound=2 * MIB, reason="compacted at 10,000 lines")),
    ("run", "bytes", Rule(bound=1 * MIB, reason="the journal of DNS names is compacted")),
    ("manager/raft", "bytes", Rule(bound=96 * MIB, reason="a snapshot after 10,000 entries or 64 MiB")),
    ("log/audit", "bytes", Rule(bound=150 * 10**6, reason="15 files of 10 MB")),
    ("log/*.log*", "bytes", Rule(bound=11 * MIB, reason="rotated at 10 MiB")),
    ("*", "bytes", Rule(noise=4 * KIB, short_noise=2 * MIB)),
)
"""Patterns of the subject and the gauge. The first match applies, and without one every rise counts."""


def rule_of(reading: Reading) -> Rule:
    for subject, gauge, rule in _RULES:
        if gauge == reading.gauge and fnmatchcase(reading.subject, subject):
            return rule
    return Rule()
