"""Benchmark volumes that hold PostgreSQL. Each figure is a ratio against a peer in the same run.

    python tests/bench/volumes.py [--scale 10 | --megabytes 5000] [--rounds 3] [--only snapshot,backup]

    snapshot    freeze for a snapshot       a final rsync pass
    standby     CPU time of a standby       rsync through ssh
    move        outage in a move            a restart in place
    first-copy  first copy to a standby     btrfs send through ssh
    backup      backup and restore          one plain restic command
    busy-backup a backup under load         the same
    commits     commits per second          a `local` volume
    cluster     restoring a cluster         setting it up, and restic restore

Uses a lab, and a directory as the backup target. Prints a table, and as its last line one JSON object. A missed goal is
marked; lost data ends the run with an error. Needs root.
"""

import argparse
import json
import os
import sys
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from volumes_backups import backup_and_restore, busy_backup, cluster_restore
from volumes_database import commit_rate, move_outage
from volumes_lab import Comparison, VolumeBench, scale_for
from volumes_replication import first_copy, snapshot_freeze, standby_rounds

# In the order of execution: a move leaves snapshots that would shorten a first copy, and `cluster` ends the lab.
MEASUREMENTS = {
    "commits": commit_rate,
    "first-copy": first_copy,
    "standby": standby_rounds,
    "snapshot": snapshot_freeze,
    "move": move_outage,
    "backup": backup_and_restore,
    "busy-backup": busy_backup,
    "cluster": cluster_restore,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--megabytes", type=int, help="the approximate size of each database, with its log")
    size.add_argument("--scale", type=int, default=10, help="pgbench's scale, about 30 MB each with its log (10)")
    parser.add_argument("--rounds", type=int, default=3, help="of each measurement; the median counts (3)")
    parser.add_argument("--only", default=",".join(MEASUREMENTS), help="measurements, separated by commas (all)")
    options = parser.parse_args()
    if options.megabytes is not None:
        options.scale = scale_for(options.megabytes)
    selected = set(options.only.split(","))
    if not selected <= MEASUREMENTS.keys():
        parser.error(f"--only takes {', '.join(sorted(MEASUREMENTS))}")
    if min(options.scale, options.rounds) < 1:
        parser.error("--scale and --rounds must be at least 1, and --megabytes at least 70")
    if os.geteuid() != 0:
        raise SystemExit("volumes: needs root: the lab makes namespaces, mounts and cgroups")
    with formed_lab(managers=1, workers=4 if "cluster" in selected else 2) as lab:
        bench = VolumeBench(Cluster(lab), scale=options.scale, rounds=options.rounds)
        figures: dict[str, float] = {"megabytes": bench.megabytes()}
        try:
            for subject, measure in MEASUREMENTS.items():
                for comparison in measure(bench) if subject in selected else ():
                    figures[f"{subject.replace('-', '_')}_{comparison.name}_ratio"] = report(subject, comparison)
        finally:
            print(json.dumps(figures))


def report(subject: str, comparison: Comparison) -> float:
    """Print a row, and return the ratio of the medians."""
    ours, theirs = (median(each) for each in zip(*comparison.samples, strict=True))
    ratio, unit, goal = ours / theirs, comparison.unit, ""
    if comparison.at_most is not None:
        goal = f"<= {comparison.at_most:<5}{'met' if ratio <= comparison.at_most else 'MISSED'}"
    if comparison.at_least is not None:
        goal = f">= {comparison.at_least:<5}{'met' if ratio >= comparison.at_least else 'MISSED'}"
    sides = f"{comparison.name:<24}{ours:9.3f} {unit:<4}{comparison.peer:<24}{theirs:9.3f} {unit:<4}"
    print(f"{subject:<12}{sides}{ratio:7.3f}x  {goal}", flush=True)
    return round(ratio, 3)


if __name__ == "__main__":
    main()
